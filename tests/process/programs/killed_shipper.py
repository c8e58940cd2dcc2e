"""Runs the coordinator with two servers as layers, and kills it at a step, or never for `-`:

STEP COUNT, then its flags.
"""

import os
import sys

from tests.process.failpoints import Failpoint, KilledLayer

from weft.coordinator import __main__ as process
from weft.ledger.availability.layers import EmergencyLayer, HttpxHttp
from weft.model.availability import Role

step, count = sys.argv[1], int(sys.argv[2])
has_fallen_back = False


def verb_of_primary():
    """Return the step of a put to the primary: after an outage, blobs are copied there."""
    return "bring" if has_fallen_back else "ship"


def verb_of_fallback():
    global has_fallen_back
    has_fallen_back = True
    return "fall"


def open_layers(settings, clock, random, key, directory):
    http = HttpxHttp()
    layers = {
        role: EmergencyLayer(http, clock, os.environ[variable], None)
        for role, variable in ((Role.PRIMARY, "TEST_PRIMARY_URL"), (Role.SECONDARY, "TEST_SECONDARY_URL"))
    }
    if step == "-":
        return layers
    point = Failpoint(step, count)
    verbs = {Role.PRIMARY: verb_of_primary, Role.SECONDARY: verb_of_fallback}
    return {role: KilledLayer(layer, point, verbs[role]) for role, layer in layers.items()}


process.open_layers = open_layers
sys.exit(process.main(sys.argv[3:]))
