// Adapts the last published test suite to the newest etcd3. The environment sets the connection.
const { ETCD3, ETCD_ADDR, PLAIN, PASSWORD } = process.env;
const etcd3 = require(ETCD3);
const policies = require(require.resolve('cockatiel', { paths: [ETCD3] }));

policies.Policy.noop = policies.noop;
policies.Policy.handleAll = () => ({
  retry: () => ({ attempts: n => policies.retry(policies.handleAll, { maxAttempts: n }) }),
});

const { Etcd3 } = etcd3;
etcd3.Etcd3 = class extends Etcd3 {
  constructor(options) {
    options = { ...options };
    // The suite's own proxy supports only TLS.
    if (PLAIN && options.hosts === ETCD_ADDR) delete options.credentials;
    if (PASSWORD) options.auth = { username: 'root', password: PASSWORD };
    super(options);
  }
};

// Like the member, the suite's proxy must be reached by name.
require(`${ETCD3}/lib/test/util`).Proxy.prototype.address = function () {
  return `localhost:${this.port}`;
};

// One test revokes a lease while its first renewal is in flight, and listens for the loss only after
// the revocation has returned. The renewal's reply may come first, so repeat a loss to a late listener.
const lease = etcd3.Lease.prototype;
const { emitLoss, once } = lease;
lease.emitLoss = function (error) {
  this.loss = error;
  return emitLoss.call(this, error);
};
lease.once = function (event, listener) {
  if (event !== 'lost' || !this.loss) return once.call(this, event, listener);
  Promise.resolve(this.loss).then(listener);
  return this;
};
