"""The programs that idunno is compared with."""
