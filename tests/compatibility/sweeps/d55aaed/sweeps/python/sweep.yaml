# Not complete: data.x_train, data.y_train, data.x_test, data.y_test exists in Python only.
# over: ['local.optimizer.lr']
