// Tests npm's consul package against the agent whose port is the argument.
const assert = require("node:assert");
const { on } = require("node:events");
const Consul = require("consul");

async function main() {
  const c = new Consul({ host: "127.0.0.1", port: Number(process.argv[2]) });
  const watch = c.watch({ method: c.health.service, options: { service: "js", passing: true } });
  const changes = on(watch, "change", { signal: AbortSignal.timeout(60_000) });
  const follow = async (count) => {
    for (;;) {
      const [found] = (await changes.next()).value;
      if (found.length === count) return found;
    }
  };
  await follow(0);
  await c.agent.service.register({ name: "js", id: "js:1", address: "127.0.0.1", port: 3000, meta: { a: "b" }, check: { ttl: "10m" } });
  await c.agent.check.pass("service:js:1");
  assert.deepEqual((await follow(1))[0].Service.Meta, { a: "b" });
  await c.agent.service.deregister("js:1");
  await follow(0);
  watch.end();

  assert.equal(await c.kv.set({ key: "js/a b", value: "ü", cas: 0 }), true);
  assert.ok(!(await c.kv.set({ key: "js/a b", value: "x", cas: 0 })));
  assert.equal((await c.kv.get("js/a b")).Value, "ü");
  assert.deepEqual(await c.kv.keys("js/"), ["js/a b"]);
  await c.kv.del({ key: "js", recurse: true });
  assert.equal(await c.kv.get("js/a b"), undefined);
  c.destroy();
}

main();
