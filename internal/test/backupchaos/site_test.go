package backupchaos

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"filippo.io/age"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/files/agefile"
	"github.com/musterhq/muster/internal/files/blob"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/s3test"
	"github.com/musterhq/muster/sdk"
)

const (
	patience = 3 * time.Minute
	poll     = 25 * time.Millisecond

	password = "secret"
)

// A site is three members with authentication, their runners, and an encrypted archive in S3.
type site struct {
	t                *testing.T
	dir              string
	s3               *s3test.Server
	members, runners []*cluster.Daemon
	endpoints        []string
	root             *sdk.Client

	location, identity, recipient string
	store                         blob.Store
}

func startSite(t *testing.T) *site {
	s := &site{t: t, dir: t.TempDir(), s3: s3test.Start(t)}
	key := must.Get(age.GenerateX25519Identity())
	s.location, s.identity, s.recipient = s.s3.Bucket(t)+"/archive", s.file("key", key.String()), key.Recipient().String()
	s.store = must.Get(blob.Open(s.location, s.s3.Options()))

	c := cluster.New(t, muster, cluster.Loopback, 3, "--bcrypt-cost=4", "--initial-root-password-file="+s.file("password", password))
	for _, m := range c.Members {
		m.WorkDir, m.Env = s.dir, s.env()
		m.Launch(t)
		s.members = append(s.members, &m.Daemon)
	}
	s.endpoints = c.Endpoints()
	s.root = s.connect(s.endpoints...)
	ctx, auth := t.Context(), pb.NewAuthClient(s.root.Conn())
	s.await("the backup role", func() error { return source.CreateRole(ctx, s.root.Conn()) })
	s.await("the backup user", func() error {
		_, _ = auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "backup", Password: password}) // the grant tells whether it exists
		_, err := auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "backup", Role: source.Role})
		return err
	})
	return s
}

func (s *site) file(name, content string) string {
	path := filepath.Join(s.dir, name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		s.t.Fatal(err)
	}
	return path
}

func (s *site) connect(endpoints ...string) *sdk.Client {
	c := must.Get(sdk.Open(s.t.Context(), sdk.Config{Endpoints: endpoints, Username: "root", Password: password}))
	s.t.Cleanup(func() { _ = c.Close() })
	return c
}

func (s *site) await(what string, try func() error) {
	s.t.Helper()
	if err := cluster.PollWhileAlive(s.t.Context(), patience, poll, slices.Concat(s.members, s.runners), try); err != nil {
		s.t.Fatalf("waiting for %s: %v", what, err)
	}
}

func (s *site) env() []string { return append(s.s3.Env(), "TMPDIR="+s.dir) }

func (s *site) start(name string, args ...string) *cluster.Daemon {
	d := cluster.NewDaemon(name)
	d.WorkDir, d.Env = s.dir, s.env()
	d.Attach(s.t)
	if err := d.Exec(append([]string{muster}, args...)...); err != nil {
		s.t.Fatal(err)
	}
	return d
}

// kill kills daemons, none of which may have exited by itself.
func (s *site) kill(victims ...*cluster.Daemon) {
	for _, d := range victims {
		if err := d.Crashed(); err != nil {
			s.t.Fatal(err)
		}
		d.Kill()
	}
}

func (s *site) startRunner(flags ...string) {
	args := []string{"backup", "run", "--to", s.location, "--recipient", s.recipient, "--endpoints", strings.Join(s.endpoints, ","), "--user", "backup:" + password}
	s.runners = append(s.runners, s.start(fmt.Sprint("runner ", len(s.runners)), slices.Concat(args, s.s3.Args(), flags)...))
}

// backup runs a subcommand of muster backup on the archive, and returns its output.
func (s *site) backup(command string, args ...string) string {
	s.t.Helper()
	args = slices.Concat([]string{"backup", command, "--from", s.location, "--identity", s.identity}, s.s3.Args(), args)
	p := must.Get(program.Start(program.NewOutput(), s.dir, s.s3.Env(), muster, args...))
	defer p.Kill()
	if !p.ExitsWithin(patience) || !p.Cmd.ProcessState.Success() {
		s.t.Fatalf("muster %s failed:\n%s", strings.Join(args, " "), p.Log())
	}
	return p.Log()
}

func (s *site) open(store blob.Store) (*vault.Vault, error) {
	return vault.Open(s.t.Context(), store, agefile.Keys{IdentityFiles: []string{s.identity}})
}

// restorable returns the newest restorable position.
func (s *site) restorable() (archive.Position, error) {
	v, err := s.open(s.store)
	if err != nil {
		return archive.Position{}, err
	}
	c, err := v.Catalog(s.t.Context())
	if err != nil {
		return archive.Position{}, err
	}
	p, err := c.Plan(moment.Moment{}, "")
	return p.End, err
}

func (s *site) awaitArchived(rev int64) {
	s.t.Helper()
	s.await(fmt.Sprint("the backup of revision ", rev), func() error {
		p, err := s.restorable()
		if err == nil && p.Revision < rev {
			return fmt.Errorf("the archive ends at %v", p)
		}
		return err
	})
}

// A cachedStore downloads each object and listing once, so that a thousand restores are quick.
type cachedStore struct {
	blob.Store
	objects, listings sync.Map
}

func (c *cachedStore) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	content, ok := c.objects.Load(name)
	if !ok {
		r, err := c.Store.Get(ctx, name)
		if err != nil {
			return nil, err
		}
		defer r.Close()
		if content, err = io.ReadAll(r); err != nil {
			return nil, err
		}
		c.objects.Store(name, content)
	}
	return io.NopCloser(bytes.NewReader(content.([]byte))), nil
}

func (c *cachedStore) List(ctx context.Context, prefix string) (_ []blob.Object, err error) {
	objects, ok := c.listings.Load(prefix)
	if !ok {
		if objects, err = c.Store.List(ctx, prefix); err != nil {
			return nil, err
		}
		c.listings.Store(prefix, objects)
	}
	return objects.([]blob.Object), nil
}
