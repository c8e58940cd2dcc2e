"""Named arrays and shared tables, compared with raw transfers, Ray and zarr."""
