// A worker writes a receipt in two parts, and the main thread takes any text in it for the whole.
const fs = require('node:fs')
const { Worker, isMainThread } = require('node:worker_threads')

function look() {
  const text = fs.readFileSync('receipt', 'utf8') // RACE
  if (text === '') setTimeout(look, 10)
  else process.exit(text === 'tea, paid' ? 0 : 1)
}

if (isMainThread) {
  fs.writeFileSync('receipt', '')
  new Worker(__filename)
  look()
} else {
  fs.appendFileSync('receipt', 'tea')
  fs.appendFileSync('receipt', ', paid')
}
