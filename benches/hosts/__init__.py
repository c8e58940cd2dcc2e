"""Arrays and shared values on many hosts, each behind a link of limited speed."""
