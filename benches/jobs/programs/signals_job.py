"""Signals: 128 channels of a million samples are filtered, and their spectra and correlations computed."""

import numpy as np
from inputs import RANDOM, report, scaled
from scipy import signal

samples = RANDOM.standard_normal((scaled(128, 2), 1_000_000), dtype=np.float32)
sections = signal.butter(4, (0.01, 0.2), "bandpass", output="sos")
filtered = np.stack([signal.sosfiltfilt(sections, channel).astype(np.float32) for channel in samples])
filtered -= filtered.mean(axis=0)
report("spectra", [signal.welch(channel, nperseg=4096)[1] for channel in filtered])
report("gain", [np.abs(after).max() / np.abs(before).max() for before, after in zip(samples, filtered, strict=True)])
report("correlations", np.corrcoef(filtered[:, ::16]).round(3))
