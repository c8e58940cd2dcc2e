"""`weft run`: its library, the gate, and swap."""
