package rendezvous

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/datadir"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/sdk"
)

// A set is three members with identical settings. Like pods, they differ only in their addresses.
type set struct {
	*testing.T
	Settings
	dir, network string
	members      [3]*member
}

type member struct {
	log  *program.Output
	stop func()
	open chan *server.Server
}

const (
	patience = time.Minute
	pollTime = 10 * time.Millisecond
)

func newSet(t *testing.T, secure bool) *set {
	t.Parallel()
	s := &set{
		T: t, Port: 12382, Enroll: secure, dir: t.TempDir(),
		network: fmt.Sprintf("127.%d.%d.", 1+rand.N(250), rand.N(250)),
	}
	s.check(os.WriteFile(filepath.Join(s.dir, "token"), []byte("0123456789abcdef"), 0o600))
	t.Cleanup(func() { s.stop(0, 1, 2) })
	return s
}

func (s *set) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *set) volume(i int) string { return filepath.Join(s.dir, fmt.Sprint("m", i)) }

func (s *set) url(i, port int) string {
	scheme := "http"
	if s.Enroll {
		scheme = "https"
	}
	return fmt.Sprintf("%s://%s%d:%d", scheme, s.network, i+1, port)
}

func (s *set) config(i int) server.Config {
	cfg := server.Default()
	cfg.Name, cfg.DataDir, cfg.AdminProfile = fmt.Sprint("m", i), filepath.Join(s.volume(i), "data"), filepath.Join(s.volume(i), "profile")
	cfg.ListenClientURLs, cfg.ListenPeerURLs, cfg.InitialAdvertisePeerURLs = []string{s.url(i, 12379)}, []string{s.url(i, 12380)}, []string{s.url(i, 12380)}
	cfg.Join, cfg.JoinTokenFile = []string{s.url(0, 12380), s.url(1, 12380), s.url(2, 12380)}, filepath.Join(s.dir, "token")
	cfg.HeartbeatInterval, cfg.ElectionTimeout, cfg.StrictReconfigCheck, cfg.UnsafeNoFsync = 20*time.Millisecond, 200*time.Millisecond, false, true
	cfg.Logger = slog.New(slog.DiscardHandler)
	return cfg
}

func (s *set) start(members ...int) {
	for _, i := range members {
		ctx, cancel := context.WithCancel(context.Background())
		var running sync.WaitGroup
		m := &member{log: program.NewOutput(), open: make(chan *server.Server, 1), stop: func() { cancel(); running.Wait() }}
		cfg, settings := s.config(i), s.Settings
		cfg.Logger, s.members[i] = slog.New(slog.NewTextHandler(m.log, nil)), m
		running.Go(func() {
			if err := m.run(ctx, settings, cfg); err != nil && ctx.Err() == nil {
				s.Errorf("m%d: %v", i, err)
			}
		})
	}
}

func (m *member) run(ctx context.Context, settings Settings, cfg server.Config) error {
	if _, err := settings.Preview(&cfg); err != nil {
		return err
	}
	leave, err := settings.Meet(ctx, &cfg)
	if err != nil {
		return err
	}
	defer leave()
	srv, err := server.Open(ctx, cfg)
	if err != nil {
		return err
	}
	m.open <- srv
	<-ctx.Done()
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), 100*time.Millisecond)
	defer cancel()
	return srv.Close(closing)
}

func (s *set) stop(members ...int) {
	for _, i := range members {
		if m := s.members[i]; m != nil {
			m.stop()
			if s.Failed() {
				s.Logf("m%d:\n%s", i, m.log)
			}
			s.members[i] = nil
		}
	}
}

// ready waits until the members are ready, and returns the ID of their one cluster.
func (s *set) ready(members ...int) (id uint64) {
	s.Helper()
	timeout := time.After(patience)
	for _, i := range members {
		select {
		case srv := <-s.members[i].open:
			select {
			case <-srv.Ready():
			case <-timeout:
				s.Fatalf("m%d is not ready", i)
			}
			if id != 0 && id != srv.InProcess().ClusterID() {
				s.Fatalf("m%d is in another cluster", i)
			}
			id = srv.InProcess().ClusterID()
		case <-timeout:
			s.Fatalf("m%d does not start", i)
		}
	}
	return id
}

// waits checks that a member logs the given reason, and has not started.
func (s *set) waits(i int, reason string) {
	s.Helper()
	m := s.members[i]
	cluster.Eventually(s, patience, pollTime, reason, func() bool { return strings.Contains(m.log.String(), reason) })
	if len(m.open) > 0 {
		s.Fatalf("m%d has started", i)
	}
}

// swap sets a key through a member, as its administrator, and checks the previous value.
func (s *set) swap(i int, want, value string) {
	s.Helper()
	s.check(cluster.Poll(s.Context(), patience, pollTime, func() error {
		cfg := sdk.Config{Endpoints: []string{s.url(i, 12379)}, Timeout: 2 * time.Second}
		if s.Enroll {
			p, err := profile.Open(s.config(i).AdminProfile)
			if err != nil {
				return err
			}
			if cfg.TLS, err = p.TLSConfig(); err != nil {
				return err
			}
		}
		client, err := sdk.Open(s.Context(), cfg)
		if err != nil {
			return err
		}
		defer client.Close()
		got, err := client.Get(s.Context(), "k")
		if err != nil {
			return err
		}
		// A write whose outcome was unknown may have taken effect.
		if kv, _ := got.First(); string(kv.Value) != want && string(kv.Value) != value {
			s.Fatalf("m%d has %q, want %q", i, kv.Value, want)
		}
		_, err = client.Put(s.Context(), "k", []byte(value))
		return err
	}))
}

func (s *set) wipe(members ...int) {
	s.stop(members...)
	for _, i := range members {
		s.check(os.RemoveAll(s.volume(i)))
	}
}

func TestMembersEnrollAndRecoverOnce(t *testing.T) {
	s := newSet(t, true)
	s.start(0, 1)
	s.waits(0, "may have data")
	s.start(2)
	old := s.ready(0, 1, 2)
	s.swap(2, "", "first")

	s.wipe(0, 1)
	s.start(0, 1)
	s.waits(0, "looking for the cluster")
	s.stop(0, 1, 2)
	s.RecoverCluster, s.RecoverMember = fmt.Sprint(old), "m2"
	s.start(0, 1, 2)
	recovered := s.ready(0, 1, 2)
	if !exists(filepath.Join(s.config(2).DataDir, datadir.OldCluster)) {
		t.Error("the data is not marked as a replacement, so an old member that stops late would block it")
	}
	s.swap(0, "first", "second")

	s.wipe(2)
	s.start(2)
	if id := s.ready(2); id != recovered || id == old {
		t.Errorf("the cluster IDs were %x, %x and %x", old, recovered, id)
	}
	s.swap(2, "second", "third")
}

func TestOldDataGivesWayOnlyToAPreparedMember(t *testing.T) {
	s := newSet(t, false)
	s.start(0, 1, 2)
	old := s.ready(0, 1, 2)
	s.swap(0, "", "first")
	s.stop(0)
	s.swap(1, "first", "second")
	s.stop(1, 2)
	s.RecoverCluster = membership.FormatID(old)

	s.RecoverMember, s.RecoverFrom = "m0", filepath.Join(s.volume(0), "absent")
	s.start(0, 1)
	s.waits(0, "snapshot restore")
	s.waits(1, "has not prepared")
	s.stop(0, 1)

	s.RecoverFrom = ""
	s.start(0, 1)
	s.waits(1, "newer data than m0")
	s.stop(0, 1)

	// m2 still has the old settings and data.
	s.RecoverMember = "m1"
	s.start(0, 1)
	s.waits(0, "may have data")
	s.waits(1, "may have data")
	s.stop(1)
	s.start(1)
	s.waits(1, "may have data")
	s.stop(0, 1)

	// The abandoned attempts have left a quorum.
	recovery := s.Settings
	s.Settings = Settings{}
	s.start(0, 1)
	s.ready(0, 1)
	s.swap(0, "second", "second")
	s.stop(0, 1)
	s.Settings = recovery

	v, err := salvage(s.config(1).DataDir)
	s.check(err)
	s.RecoverMember, s.RecoverFrom = "m0", filepath.Join(s.volume(0), "restored")
	own := map[string][]string{"m0": {s.url(0, 12380)}}
	_, err = restore.State(t.Context(), restore.Config{Dir: s.RecoverFrom, Name: "m0", InitialCluster: own}, v, restore.Options{AdvanceRevision: true})
	s.check(err)
	s.start(0, 1, 2)
	s.ready(0, 1, 2)
	s.swap(2, "second", "third")
	for i := range s.members {
		if id, _, err := readLog(s.config(i).DataDir + ".replaced-" + s.RecoverCluster); id != old {
			t.Errorf("m%d has not kept its old data: %v", i, err)
		}
	}
}

func TestTokensGoOnlyToAnEmptyMemberAtItsURL(t *testing.T) {
	s := newSet(t, true)
	var meetings [3]*meeting
	for i := range meetings {
		meetings[i] = &meeting{Settings: s.Settings, cfg: s.config(i), secret: fmt.Sprint("secret of m", i)}
		s.check(meetings[i].listen(t.Context()))
		defer meetings[i].port.close()
	}
	meetings[0].local.Store(new(server.InProcess))
	s.check(os.MkdirAll(filepath.Join(s.config(2).DataDir, "log", "segment"), 0o700))
	for request, want := range map[tokenRequest]string{
		{URL: s.url(3, 12380), Secret: "secret of m1"}: "neither --join nor",
		{URL: s.url(1, 12380), Secret: "secret of m2"}: "another process",
		{URL: s.url(2, 12380), Secret: "secret of m2"}: "another process",
	} {
		if err := meetings[1].call(t.Context(), s.url(0, 12380), tokenRoute, request, new(string)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: %v, want %q", request, err, want)
		}
	}
}

func TestBothEndsNeedAJoinToken(t *testing.T) {
	for _, tc := range []struct{ client, server, refuses string }{
		{"a", "a", ""}, {"a b", "b a", ""}, {"a", "b a", "client"}, {"b a", "a", "server"},
	} {
		config := func(tokens string) *tls.Config {
			var list transport.Tokens
			for token := range strings.FieldsSeq(tokens) {
				list = append(list, []byte(token))
			}
			config, err := tlsConfig(list)
			if err != nil {
				t.Fatal(err)
			}
			return config
		}
		lis, err := tls.Listen("tcp", "127.0.0.1:0", config(tc.server))
		if err != nil {
			t.Fatal(err)
		}
		served := make(chan error)
		go func() {
			conn, err := lis.Accept()
			if err == nil {
				err = conn.(*tls.Conn).HandshakeContext(t.Context())
				conn.Close()
			}
			served <- err
		}()
		conn, dialErr := (&tls.Dialer{Config: config(tc.client)}).DialContext(t.Context(), "tcp", lis.Addr().String())
		errs := map[string]error{"client": dialErr, "server": <-served}
		if tc.refuses == "" && errors.Join(dialErr, errs["server"]) != nil || tc.refuses != "" && !errors.Is(errs[tc.refuses], transport.ErrToken) {
			t.Errorf("%+v: %v", tc, errs)
		}
		lis.Close()
		if conn != nil {
			conn.Close()
		}
	}
}

func TestUnusableSettingsAreRefused(t *testing.T) {
	s := newSet(t, true)
	s.check(os.MkdirAll(filepath.Join(s.config(0).DataDir, "log", "segment"), 0o700))
	for want, settings := range map[string]Settings{
		"without enrollment":    {Enroll: true},
		"both --recover-member": {RecoverCluster: "ab12"},
		"old cluster's ID":      {RecoverCluster: "m1", RecoverMember: "m1"},
	} {
		if _, err := settings.Preview(new(s.config(0))); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", settings, err, want)
		}
	}
}

func TestARemovedMemberLosesItsAdministrator(t *testing.T) {
	s := newSet(t, true)
	s.start(0, 1, 2)
	s.ready(0, 1, 2)
	s.swap(2, "", "first")
	p, err := profile.Open(s.config(2).AdminProfile)
	s.check(err)
	config, err := p.TLSConfig()
	s.check(err)
	client, err := sdk.Open(t.Context(), sdk.Config{Endpoints: []string{s.url(0, 12379)}, TLS: config})
	s.check(err)
	defer client.Close()
	members := pb.NewClusterClient(client.Conn())
	list, err := members.MemberList(t.Context(), &pb.MemberListRequest{Linearizable: true})
	s.check(err)
	own := list.Members[slices.IndexFunc(list.Members, func(m *pb.Member) bool { return m.Name == "m2" })]
	s.stop(2)
	p.Via(s.url(0, 12379))
	cluster.Eventually(t, patience, 10*pollTime, "the administrator is revoked", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, _ = members.MemberRemove(ctx, &pb.MemberRemoveRequest{ID: own.ID}) // the revocation may overtake the response
		refusal, ok := errors.AsType[*enroll.Refusal](p.Renew(t.Context()))
		return ok && refusal.Code == enroll.IdentityRevoked
	})
}
