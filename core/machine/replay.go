package machine

// The accessors in this file let a replay follow the state command by command, which is too often
// to publish a View.

// Hash returns the hash that members compare, like View.Hash.
func (m *Machine) Hash() uint64 { return m.stateHash() }

// TxnSucceeded reports whether the comparisons of the last command held. That command must be a
// Txn that was not rejected.
func (m *Machine) TxnSucceeded() bool { return m.txnRun.path[0] }

// ParseVerdict decodes the body of a HashVerdict, or that of a HashCheck, which has only an index
// and a hash. The result comparable is false if an earlier release defined the hash differently.
func ParseVerdict(body []byte) (v Verdict, comparable bool, err error) { return parseVerdict(body) }
