"""Full and slow disks, I/O errors, clock jumps, fuzzing and aging."""
