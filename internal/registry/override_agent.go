package registry

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/sdk"
)

// AgentDrainTTL is how long the drain of an agent outlasts the agent. It covers the host's shutdown.
const AgentDrainTTL = 2 * time.Minute

// agentAuthor is the author of an [AgentDrain]. Unlike an operator's, that override has no end.
const agentAuthor = "muster agent drain"

// IsAgentDrain reports whether o, which may be nil, was set by an [AgentDrain].
func (o *Override) IsAgentDrain() bool { return o != nil && o.By == agentAuthor && o.UntilUnix == 0 }

// IsAgentDrain reports whether a stored override was set by an [AgentDrain].
func IsAgentDrain(value []byte) bool {
	o, _ := DecodeOverride(Ref{}, value) // on error, o has no author
	return o.IsAgentDrain()
}

// An AgentDrain is the override with which a draining agent covers all instances of its node. It is
// not safe for concurrent use.
//
// It never becomes one of several parts, because an enrolled host may not change a key that an
// operator has written, and so could not take its part back. An operator's override replaces it
// instead, and the agent sets it again when that has ended.
type AgentDrain struct {
	Client *sdk.Client
	Node   string

	lease int64 // the lease that the override has, or that a delayed write would give it
}

// Hold sets the override if the node has none, and renews it if it is the agent's. It returns a
// revision at which the node was drained. Call it well within AgentDrainTTL, and after each change
// of the node's override.
func (d *AgentDrain) Hold(ctx context.Context) (rev int64, err error) {
	for range maxAttempts {
		if rev, err = d.hold(ctx); !errors.Is(err, errOverrideChanged) && !errors.Is(err, sdk.ErrLeaseNotFound) {
			return rev, err
		}
	}
	return 0, errOverrideChanged
}

func (d *AgentDrain) hold(ctx context.Context) (rev int64, err error) {
	res, err := d.Client.Get(ctx, NodeOverrideKey(d.Node))
	if err != nil {
		return 0, err
	}
	kv, found := res.First()
	if kv.Lease != d.lease {
		if err := d.revoke(ctx); err != nil {
			return 0, err
		}
	}
	if !found {
		return d.create(ctx)
	}

	switch o, _ := DecodeOverride(Ref{}, kv.Value); { // on error, o stops traffic
	case o.Admin == "":
		err = fmt.Errorf("the override of node %s does not stop traffic: end it with 'muster ctl node resume %[1]s'",
			d.Node)
	case o.IsAgentDrain():
		d.lease = kv.Lease // an earlier process may have set it
		_, err = d.Client.KeepAliveOnce(ctx, d.lease)
	}
	return res.Header.Revision, err
}

func (d *AgentDrain) create(ctx context.Context) (rev int64, err error) {
	lease, err := grantForOperator(ctx, d.Client, AgentDrainTTL)
	if err != nil {
		return 0, err
	}
	d.lease = lease.ID

	key, o := NodeOverrideKey(d.Node), Override{Admin: AdminDrain, By: agentAuthor}
	res, err := d.Client.Txn(ctx, sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpVersion(key, "=", 0)},
		Then: []sdk.Op{sdk.OpPut(key, o.Encode(), sdk.WithLease(d.lease))},
	})
	switch {
	case err != nil && !sdk.IsTransient(err):
		return 0, errors.Join(err, d.revoke(ctx))
	case err == nil && !res.Succeeded:
		return 0, errOverrideChanged
	}
	return res.Header.Revision, err
}

// Release ends the agent's override, also if an earlier process has set it. An operator's override
// always has another lease, so it stays.
func (d *AgentDrain) Release(ctx context.Context) error {
	if err := d.revoke(ctx); err != nil {
		return err
	}

	res, err := d.Client.Get(ctx, NodeOverrideKey(d.Node))
	if kv, _ := res.First(); err == nil && IsAgentDrain(kv.Value) {
		return revokeLease(ctx, d.Client, kv.Lease)
	}
	return err
}

func (d *AgentDrain) revoke(ctx context.Context) error {
	err := revokeLease(ctx, d.Client, d.lease)
	if err == nil {
		d.lease = 0
	}
	return err
}
