data: {name: my_parts:load, examples: 600}
partition: {name: my_parts:Striped, clients: 10}
model: {name: my_parts:Net, width: 16}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 8}
rounds: 2
