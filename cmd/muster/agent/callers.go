package agent

import (
	"cmp"
	"context"
	"net/http"
	"strings"

	"github.com/spf13/pflag"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/core/door"
	"github.com/musterhq/muster/sdk"
)

// callerConfig says how the agent's HTTP ports treat their callers.
type callerConfig struct{ hosts, origins []string }

func (c *callerConfig) declare(f *pflag.FlagSet) {
	f.StringSliceVar(&c.hosts, "host-whitelist", nil, "host names that HTTP requests may use, besides localhost and addresses")
	f.StringSliceVar(&c.origins, "cors", nil, "web sites, as scheme://host:port, whose pages may call the HTTP API")
}

// callers makes calls to the cluster in the name of the programs that call the agent.
type callers struct {
	// client acts as the caller that a call's context carries.
	client *sdk.Client
}

func openCallers(ctx context.Context, a *agent, store sdk.Config) (*callers, error) {
	store.Username, store.Password = "", ""
	client, err := sdk.Open(ctx, store)
	if err != nil {
		return nil, err
	}
	a.onStop(client.Close)
	return &callers{client: client}, nil
}

// enter returns a request's context with the caller that its Authorization header names.
func (c *callers) enter(q *http.Request) context.Context {
	return c.withToken(q.Context(), strings.TrimPrefix(q.Header.Get("Authorization"), "Bearer "))
}

// withToken returns a context whose caller is the holder of a token.
func (c *callers) withToken(ctx context.Context, token string) context.Context {
	return metadata.NewOutgoingContext(ctx, metadata.Pairs("token", cmp.Or(token, "nobody")))
}

// mayRead returns nil if the context's caller may read the keys with a prefix.
func (c *callers) mayRead(ctx context.Context, prefix string) error {
	_, err := c.client.Get(ctx, prefix, sdk.WithPrefix(), sdk.WithCountOnly())
	return err
}

// mayWrite returns nil if the context's caller may write a key.
func (c *callers) mayWrite(ctx context.Context, key string) error {
	_, err := c.client.Txn(ctx, sdk.Txn{Else: []sdk.Op{sdk.OpDelete(key)}})
	return err
}

// newRouter returns a router with the members' guards against web pages. Its handlers find the caller in the request's context.
func (a *agent) newRouter(routes []door.Route) *door.Router {
	return door.NewRouter(door.RouterConfig{
		Door: door.New(nil), Routes: routes, Hosts: a.cfg.callers.hosts, Origins: a.cfg.callers.origins, Identify: a.callers.enter, Message: 2 << 20,
	})
}
