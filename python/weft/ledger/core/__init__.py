"""The control plane's decisions, as pure functions of state, input and time: no clock, no randomness, no I/O."""
