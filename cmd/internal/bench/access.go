package bench

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/pflag"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/load/h2load"
	"github.com/musterhq/muster/internal/process/config"
	"github.com/musterhq/muster/sdk"
)

// AuthMethod begins the names of the gRPC methods of authentication.
const AuthMethod = "/etcdserverpb.Auth/"

// credentials holds the flags for servers that require TLS or authentication.
type credentials struct{ ca, cert, key, user string }

func (c *credentials) addFlags(f *pflag.FlagSet) {
	f.StringVar(&c.ca, "cacert", "", "CA certificates for verifying the servers; enables TLS")
	f.StringVar(&c.cert, "cert", "", "client certificate")
	f.StringVar(&c.key, "key", "", "private key of the client certificate")
	f.StringVar(&c.user, "user", "", "name:password; logs in once and sends the token with every call")
}

// access loads the TLS configuration and, if --user is set, logs in to the server at addr.
func (c *credentials) access(ctx context.Context, addr string, secure bool) (a h2load.Access, err error) {
	if secure || c.ca+c.cert+c.key != "" {
		if a.TLS, err = sdk.LoadTLS(c.ca, c.cert, c.key); err != nil {
			return a, config.Usage(fmt.Errorf("--cacert, --cert and --key: %w", err))
		}
	}
	if c.user == "" {
		return a, nil
	}
	name, password, _ := strings.Cut(c.user, ":")
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	var r pb.AuthenticateResponse
	login := NewCall(AuthMethod+"Authenticate", &pb.AuthenticateRequest{Name: name, Password: password}, &r)
	if err := CallAll(ctx, addr, a, login); err != nil {
		return a, fmt.Errorf("--user: %w", err)
	}
	a.Token = r.Token
	return a, nil
}

// A Call is one unary gRPC call.
type Call struct {
	method         string
	request, reply proto.Message
}

// NewCall returns a call that decodes its response into reply, unless that is nil.
func NewCall(method string, request, reply proto.Message) Call { return Call{method, request, reply} }

// Do makes the call on the client's connection.
func (c Call) Do(ctx context.Context, client *h2load.Client) error {
	request, err := proto.Marshal(c.request)
	if err != nil {
		return err
	}
	reply, err := client.Call(ctx, c.method, request)
	if err != nil || c.reply == nil {
		return err
	}
	return proto.Unmarshal(reply, c.reply)
}

// CallAll makes the calls in order on a new connection, and stops at the first error.
func CallAll(ctx context.Context, addr string, a h2load.Access, all ...Call) error {
	c, err := h2load.Dial(ctx, addr, a)
	if err != nil {
		return err
	}
	defer c.Close()
	for _, one := range all {
		if err := one.Do(ctx, c); err != nil {
			return err
		}
	}
	return nil
}
