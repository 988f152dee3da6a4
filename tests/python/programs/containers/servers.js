// Starts Redis and PostgreSQL with Testcontainers.
const { PostgreSqlContainer } = require("@testcontainers/postgresql");
const { RedisContainer } = require("@testcontainers/redis");
const { once } = require("node:events");
const { connect } = require("node:net");
const { Network } = require("testcontainers");

async function main() {
  const network = await new Network().start();
  const cache = await new RedisContainer("redis:7").withNetwork(network).withNetworkAliases("cache").start();
  const database = await new PostgreSqlContainer("postgres:15")
    .withNetwork(network)
    .withCopyContentToContainer([{ content: "SELECT upper(:'word')", target: "/tmp/query.sql" }])
    .start();
  await cache.exec(["redis-cli", "-h", "cache", "set", "river", "Hister"]);
  await cache.exec(["redis-cli", "save"]);
  await cache.restart();
  const socket = connect(cache.getPort(), cache.getHost());
  socket.write("GET river\r\n");
  const word = String(await once(socket, "data")).split("\r\n")[1];
  socket.destroy();
  const query = ["psql", "-U", database.getUsername(), "-Atv", `word=${word}`, "-f", "/tmp/query.sql"];
  console.log((await database.exec(query)).stdout.trim());
  await cache.stop();
  await database.stop();
  await network.stop();
}

main();
