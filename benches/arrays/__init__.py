"""Named arrays and shared tables, compared with floors, raw transfers, Ray, zarr and MPI."""
