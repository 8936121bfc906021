"""What a `Job` is besides its functions and inputs: its arguments, its end and its records."""
