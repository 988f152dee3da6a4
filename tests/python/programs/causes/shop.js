const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");

async function pay(bank, paid) {
  bank.send(`charge ${fs.fstatSync(paid).size}`); // CHARGES
  await sleep(200);
  fs.writeSync(paid, "x"); // NOTES
}

const bank = require("node:dgram").createSocket("udp4");
bank.connect(8000, "bank", async () => {
  const paid = fs.openSync("paid", "a");
  for (;;) {
    await sleep(50);
    await pay(bank, paid);
  }
});
