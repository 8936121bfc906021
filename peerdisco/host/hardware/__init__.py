"""What this machine has and uses: cores, memory, GPUs, its platform and its address."""
