"""The program and cases of `test_gate_buffers.py`. A new line in the gate's table needs one in `cases.c`."""
