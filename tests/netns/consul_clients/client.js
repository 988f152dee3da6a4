// Like client.py, for npm's consul.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const Consul = require("consul");

async function main(host, token) {
  const client = new Consul({ host, defaults: { token } });
  const { kv, session } = client;
  const create = async (name) => (await session.create({ name, ttl: "60s", lockdelay: "0s" })).ID;
  const [mine, other] = [await create("mine"), await create("other")];
  assert(await kv.set("node/a b", "€", { flags: 7, cas: 0 }));
  assert(await kv.set("node/lock", "mine", { acquire: mine }));
  const entry = await kv.get("node/a b");
  const blocked = kv.get({ key: "node/a b", index: String(entry.ModifyIndex) });
  console.log("locked");
  await once(process.stdin, "data");
  assert.deepEqual(await kv.get({ key: "node/a b", consistent: true }), { ...entry, Value: "€", Flags: 7 });
  assert(await kv.set("node/a b", "new", { cas: entry.ModifyIndex }));
  assert.equal((await blocked).Value, "new");
  assert(!(await kv.set("node/a b", "late", { cas: entry.ModifyIndex })));
  assert.equal((await session.renew(mine))[0].ID, mine);
  assert.equal((await session.get(mine)).Name, "mine");
  assert((await session.list()).some(({ ID }) => ID === other));
  assert(!(await kv.set("node/lock", "other", { acquire: other })));
  await session.destroy(mine);
  assert(await kv.set("node/lock", "other", { acquire: other }));
  assert(await kv.set("node/lock", "", { release: other }));
  assert((await client.transaction.create([{ KV: { Verb: "set", Key: "node/c", Value: "MQ==" } }])).Results);
  assert.deepEqual(await kv.keys("node/"), ["node/a b", "node/c", "node/lock"]);
  await kv.del({ key: "node/", recurse: true });
  assert.equal(await kv.get({ key: "node/", recurse: true }), undefined);
  process.exit(0);
}

main(...process.argv.slice(2));
