"""Virtual machines whose memory is a region's.

    vmm_message.py ── what a VMM sends ──► memory.py ── serves it from a region
    qemu.py        ── starts QEMU, and moves the state of its devices
    saved_guest.py ── a guest that stands still, in its region

The region `guest/NAME` belongs to the guest NAME. Whoever has it attached runs the guest, so it never runs twice.
"""
