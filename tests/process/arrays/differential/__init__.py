"""Random files from the usual writers, and the comparison of Weft with their readers."""
