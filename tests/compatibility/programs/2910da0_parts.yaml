data: {name: page_parts:load, examples: 600}
partition: {name: page_parts:Striped, clients: 10}
model: {name: page_parts:Net, width: 16}
local: {optimizer: {name: SGD, lr: 0.1}, steps: 2, batch_size: 8}
rounds: 2
