# Best of 2 configurations (lr=0.1) by final loss: 0.76138
# Not complete: data.x_train, data.y_train, data.x_test, data.y_test exists in Python only.
