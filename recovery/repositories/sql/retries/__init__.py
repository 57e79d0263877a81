"""Run failed tasks again, or resolve them by hand."""
