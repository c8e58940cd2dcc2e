"""The parts of the differential test of the dataset cache."""
