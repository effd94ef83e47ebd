package clientinfo

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/signin"
	"github.com/musterhq/muster/internal/protocol/removal"
)

// Options holds the settings of an SDK client that only Muster's own programs need.
type Options struct {
	// Binding, if set, replaces the client's own binding, unless the client accepts any cluster.
	Binding *binding.Binding
	// Account, if set, is used for the logins of the configured user.
	Account *signin.Account
	// InProcess is set for a member's clients of itself.
	InProcess bool
	// FindsAgent means that nobody has chosen the endpoint. A client without TLS or credentials then
	// prefers the socket of its host's agent.
	FindsAgent bool
	// OnAnswer, if set, is called for each answer that shows that the cluster has a leader. It must not
	// block.
	OnAnswer func()
	// Dial is added to the options of each connection.
	Dial []grpc.DialOption
}

// RequestOptions is the internal setting of an sdk.Option; see package option. Each function may be
// nil, and must not block.
type RequestOptions struct {
	// OnBeat makes a watch ask for beats. The watch calls it with the revision of each one, before it
	// yields that revision as progress.
	OnBeat func(rev int64)
	// OnCancel is called with each response that cancels a watch, even if the watch is retried.
	OnCancel func(*pb.WatchResponse)
	// OnBreak is called with the error of each stream of a watch that fails.
	OnBreak func(error)
	// Cause says why a delete removes an instance.
	Cause removal.Cause
}
