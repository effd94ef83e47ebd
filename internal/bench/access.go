package bench

import (
	"context"
	"crypto/tls"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/pflag"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/bench/h2load"
	"github.com/musterhq/muster/internal/config"
	"github.com/musterhq/muster/sdk"
)

const authMethod = "/etcdserverpb.Auth/"

// credentials holds the flags for servers that require TLS or authentication.
type credentials struct{ ca, cert, key, user string }

func (c *credentials) addFlags(f *pflag.FlagSet) {
	f.StringVar(&c.ca, "cacert", "", "CA certificates for verifying the servers; enables TLS")
	f.StringVar(&c.cert, "cert", "", "client certificate")
	f.StringVar(&c.key, "key", "", "private key of the client certificate")
	f.StringVar(&c.user, "user", "", "name:password; logs in once and sends the token with every call")
}

// access loads the TLS configuration and, if a user is given, logs in at addr.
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
	a.Token, err = logIn(ctx, addr, a.TLS, name, password)
	return a, err
}

func logIn(ctx context.Context, addr string, t *tls.Config, name, password string) (token string, err error) {
	var r pb.AuthenticateResponse
	err = callAuth(ctx, addr, h2load.Access{TLS: t}, authCall{"Authenticate", &pb.AuthenticateRequest{Name: name, Password: password}, &r})
	if err != nil {
		return "", fmt.Errorf("--user: %w", err)
	}
	return r.Token, nil
}

// An authCall is one call to the Auth service.
type authCall struct {
	method         string
	request, reply proto.Message // a nil reply discards the response
}

func callAuth(ctx context.Context, addr string, a h2load.Access, all ...authCall) error {
	c, err := h2load.Dial(ctx, addr, a)
	if err != nil {
		return err
	}
	defer c.Close()
	for _, one := range all {
		request, err := proto.Marshal(one.request)
		if err != nil {
			return err
		}
		reply, err := c.Call(ctx, authMethod+one.method, request)
		if err == nil && one.reply != nil {
			err = proto.Unmarshal(reply, one.reply)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
