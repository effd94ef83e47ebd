package brokerload

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// muster is the [System] under test. Its members have default settings.
type muster struct{ binary string }

func (muster) Name() string { return "Muster" }

func (m muster) Servers(dirs []string, freeAddr func() string, pki *PKI) ([]Server, error) {
	scheme, flags := "http://", []string{"--enable-pprof"}
	if pki != nil {
		// The password only enables authentication. Every user has a certificate.
		password := filepath.Join(pki.dir, "password")
		if err := os.WriteFile(password, []byte(rand.Text()), 0o600); err != nil {
			return nil, err
		}
		scheme, flags = "https://", append(flags, "--initial-root-password-file", password)
		ca, cert, key := pki.ServerFiles()
		for _, side := range []string{"--", "--peer-"} {
			flags = append(flags,
				side+"client-cert-auth", side+"trusted-ca-file", ca, side+"cert-file", cert, side+"key-file", key)
		}
	}

	var peers, initial []string
	for i := range dirs {
		peers = append(peers, scheme+freeAddr())
		initial = append(initial, fmt.Sprintf("m%d=%s", i, peers[i]))
	}

	var servers []Server
	for i, dir := range dirs {
		addr := freeAddr()
		servers = append(servers, Server{Addr: addr, Profile: scheme + addr, Command: append([]string{
			m.binary, "server", "--name", fmt.Sprint("m", i), "--data-dir", filepath.Join(dir, "data"),
			"--listen-client-urls", scheme + addr, "--advertise-client-urls", scheme + addr,
			"--listen-peer-urls", peers[i], "--initial-advertise-peer-urls", peers[i],
			"--initial-cluster", strings.Join(initial, ","), "--dns-listen", freeAddr(),
		}, flags...)})
	}
	return servers, nil
}

func (muster) Connect(ctx context.Context, addrs []string, config *tls.Config) (Client, error) {
	c, err := sdk.Open(ctx, sdk.Config{Endpoints: addrs, TLS: config})
	if err != nil {
		return nil, err
	}
	return musterClient{c}, nil
}

const cursor = "bench"

type musterClient struct{ *sdk.Client }

// Create only finds the leader, because the first message creates a topic or a queue.
func (c musterClient) Create(ctx context.Context, _ Channel, servers []Server) (int, error) {
	for i, s := range servers {
		status, err := c.Status(ctx, s.Addr)
		if err != nil || status.Leader == status.Header.MemberID {
			return i, err
		}
	}
	return 0, errors.New("the cluster has no leader")
}

func (c musterClient) AddUsers(ctx context.Context, names []string) error {
	const role = "programs"
	auth := pb.NewAuthClient(c.Conn())
	if _, err := auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: role}); err != nil {
		return err
	}
	channels := &authpb.Permission{
		PermType: authpb.Permission_READWRITE, Key: []byte(Prefix), RangeEnd: []byte(Prefix + "\xff"),
	}
	_, err := auth.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: channels})
	if err != nil {
		return err
	}
	for _, name := range names {
		user := &pb.AuthUserAddRequest{Name: name, Options: &authpb.UserAddOptions{NoPassword: true}}
		if _, err := auth.UserAdd(ctx, user); err != nil {
			return err
		}
		if _, err := auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: role}); err != nil {
			return err
		}
	}
	return nil
}

func (c musterClient) Sender(ch Channel) func(context.Context, []byte) error {
	if ch.Kind == Queue {
		q := queue.New(c.Client, ch.Name)
		return func(ctx context.Context, value []byte) error {
			_, err := q.Put(ctx, queue.Message{Value: value})
			return err
		}
	}

	t := topic.New(c.Client, ch.Name, topic.WithMaxCount(ch.Retained))
	return func(ctx context.Context, value []byte) error {
		_, err := t.Publish(ctx, value)
		return err
	}
}

func (c musterClient) Receive(ctx context.Context, ch Channel, handle func([]byte)) error {
	if ch.Kind == Queue {
		return queue.Work(ctx, queue.New(c.Client, ch.Name), 1, func(_ context.Context, it *queue.Item) error {
			handle(it.Value)
			return nil
		})
	}

	t := topic.New(c.Client, ch.Name)
	if ch.Kind == Cursor {
		return t.Consume(ctx, cursor, func(_ context.Context, m topic.Message) error {
			handle(m.Value)
			return nil
		})
	}
	for m, err := range t.Subscribe(ctx, topic.FromOldest()) {
		if err != nil {
			return err
		}
		handle(m.Value)
	}
	return nil
}
