"""The partitions and files in which one stage passes its outputs to the next."""
