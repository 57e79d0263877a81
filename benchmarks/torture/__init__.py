"""`recovery torture`: break everything around a throw-away queue, and check that the contract was kept."""
