"""Reading documents, tokenising them, storing tokens in files, and cutting them into training examples."""
