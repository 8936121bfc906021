"""From what a program asks for to the job pack that the cluster gets."""
