"""Objects as programs use them: putting, getting, and reading parts of them."""
