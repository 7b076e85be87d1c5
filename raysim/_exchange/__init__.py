"""What passes between the server and its clients: messages, their bits and simulated time, and evaluations."""
