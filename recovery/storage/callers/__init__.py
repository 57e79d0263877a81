"""Work with the application's own engines, connections and sessions."""
