package sdk

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/client/localnode"
)

// routeAge is how long attempts share one search for the agent.
const routeAge = 250 * time.Millisecond

// An agentFinder sets the endpoint of a client without settings, by the rule of [localnode.Find].
// The methods of a nil agentFinder do nothing.
type agentFinder struct {
	ctx          context.Context // limits the searches
	cancel       context.CancelFunc
	find         func(context.Context) localnode.Route
	findAgain    func(context.Context) localnode.Route // after a denial
	setEndpoints func([]string) error

	route  atomic.Pointer[localnode.Route] // the last result of find
	second atomic.Pointer[localnode.Route] // the last result of findAgain, or nil
	chosen atomic.Pointer[string]          // the endpoint that admitted the client first
	done   atomic.Bool                     // only a denial can still change the endpoints

	turn     chan struct{} // a semaphore that is held during a search, and guards the fields below
	searched time.Time
	current  string    // the client's endpoint
	denied   time.Time // of the last call of findAgain
}

// findsAgent reports whether neither the program nor its environment has said how to connect.
func (cfg *Config) findsAgent() bool {
	if !slices.Equal(cfg.Endpoints, []string{localnode.Port}) {
		return false
	}

	// A program may have replaced the endpoints with an equal list, which is a choice too.
	guessed := cfg.Internal.FindsAgent || (cfg.guessed == &cfg.Endpoints[0] && cfg.Dial == nil)
	return guessed && !cfg.usesTLS() && cfg.Username == "" && cfg.Tokens == nil
}

// newAgentFinder returns nil if cfg says how to connect.
func newAgentFinder(ctx context.Context, cfg *Config, setEndpoints func([]string) error) *agentFinder {
	if !cfg.findsAgent() {
		return nil
	}

	a := &agentFinder{find: localnode.Find, setEndpoints: setEndpoints, turn: make(chan struct{}, 1)}
	a.ctx, a.cancel = context.WithCancel(ctx)
	a.current, a.findAgain = localnode.Port, localnode.FindAfterDenial
	a.route.Store(&localnode.Route{Endpoint: localnode.Port})
	return a
}

// update sets the endpoint for an attempt. It fails only if ctx ends. The search then continues, so
// that a hung agent cannot keep calls with short deadlines from the port.
func (a *agentFinder) update(ctx context.Context) error {
	if a == nil || a.done.Load() {
		return nil
	}
	return a.inTurn(ctx, a.search)
}

// inTurn calls search while it holds a.turn, and waits for it until ctx ends.
func (a *agentFinder) inTurn(ctx context.Context, search func()) error {
	if !chanutil.Acquire(ctx, a.turn) {
		return ctx.Err()
	}

	ended := make(chan struct{})
	go func() {
		search()
		<-a.turn
		close(ended)
	}()
	select {
	case <-ended:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// search does the work of update. The caller holds a.turn.
func (a *agentFinder) search() {
	if a.chosen.Load() == nil && time.Since(a.searched) >= routeAge {
		route := a.find(a.ctx)
		a.route.Store(&route)
		a.searched = time.Now()
		if route.Granted {
			a.chosen.CompareAndSwap(nil, &route.Endpoint)
		}
	}
	if a.ctx.Err() != nil {
		return
	}

	if chosen := a.chosen.Load(); chosen != nil {
		a.use(*chosen)
		a.done.Store(true)
	} else {
		a.use(a.route.Load().Endpoint)
	}
}

// noteDenial applies [localnode.FindAfterDenial] if err is a denial that a grant may lift. It
// either adds the agent's refusal to err, or reports that the client has changed to the socket.
func (a *agentFinder) noteDenial(ctx context.Context, err error) (moved bool) {
	e, ok := errors.AsType[*Error](err)
	if a == nil || !ok || !lacksRole(e) {
		return false
	}
	if e.Endpoint != localnode.Port && e.Endpoint != "" { // a canceled watch names none
		return false
	}
	if a.inTurn(ctx, a.searchAgain) != nil || a.ctx.Err() != nil {
		return false
	}

	route := a.second.Load()
	if route != nil && route.Refusal != nil {
		e.kinds = append(e.kinds, localnode.Denial{Refusal: *route.Refusal})
	}
	return route != nil && route.Granted
}

// lacksRole reports whether e is a denial for which the member gives no reason, or advises a grant.
func lacksRole(e *Error) bool {
	text := e.Status.Message()
	return text == rpctypes.ErrPermissionDenied.Error() ||
		(errors.Is(e, ErrPermissionDenied) && strings.Contains(text, "host-group grant"))
}

// searchAgain does the work of noteDenial. The caller holds a.turn.
func (a *agentFinder) searchAgain() {
	if a.ctx.Err() != nil || a.current != localnode.Port || time.Since(a.denied) < routeAge {
		return
	}

	route := a.findAgain(a.ctx)
	a.denied = time.Now()
	a.second.Store(&route)
	if route.Granted && a.ctx.Err() == nil {
		a.chosen.Store(&route.Endpoint)
		a.use(route.Endpoint)
	}
}

// use makes endpoint the client's only one. The caller holds a.turn.
func (a *agentFinder) use(endpoint string) {
	if endpoint != a.current {
		a.current = endpoint
		_ = a.setEndpoints([]string{endpoint}) // only closing the previous connection can fail
	}
}

// noteReply keeps the client with m, unless the reply is one that a stranger gets too.
func (a *agentFinder) noteReply(m *member, method string, reply any) {
	if a == nil || a.chosen.Load() != nil {
		return
	}

	switch method {
	case healthCheck, pb.Auth_AuthStatus_FullMethodName, pb.Maintenance_Status_FullMethodName:
		return
	}
	if watch, ok := reply.(*pb.WatchResponse); ok && watch.GetCanceled() {
		return
	}
	if m.name == localnode.Port || m.name == a.route.Load().Endpoint { // and not one of ConnTo
		a.chosen.CompareAndSwap(nil, &m.name)
	}
}

// refusal returns the agent's last refusal, or nil if there is none or the client has been served.
func (a *agentFinder) refusal() *localnode.Refusal {
	if a == nil || a.done.Load() || a.chosen.Load() != nil {
		return nil
	}
	return a.route.Load().Refusal
}

// stop leaves the endpoints as they are, and waits for a search in progress.
func (a *agentFinder) stop() {
	if a == nil {
		return
	}

	a.cancel()
	a.turn <- struct{}{}
	a.done.Store(true)
	<-a.turn
}
