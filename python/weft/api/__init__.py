"""The HTTP API. These files have each subject's routes and JSON; `server` serves them, and `client` calls them."""
