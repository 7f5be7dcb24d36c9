"""`bench/size cluster`: a cluster whose data exceeds its memory."""
