package backup

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/replay"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/files/agefile"
	"github.com/musterhq/muster/internal/files/blob"
	"github.com/musterhq/muster/internal/keyspace/backupstatus"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/sdk"
)

// memory holds objects. It replaces a folder, whose syncs would take real time.
type memory struct {
	mu      sync.Mutex
	objects map[string][]byte
}

// A store is a view of a memory whose calls can be made to fail.
type store struct {
	*memory
	fault atomic.Pointer[storeFault]
	puts  atomic.Int64
}

// fail makes the calls fail whose "CALL NAME" starts with the pattern. The call "reply" is a put
// that has stored its object.
func (s *store) fail(pattern string, err error) {
	s.fault.Store(&storeFault{regexp.MustCompile("^" + pattern), err})
}

type storeFault struct {
	calls *regexp.Regexp
	err   error
}

func (s *store) heal() { s.fault.Store(nil) }

func (s *store) do(call, name string, action func()) error {
	if f := s.fault.Load(); f != nil && f.calls.MatchString(call+" "+name) {
		return f.err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	action()
	return nil
}

func (s *store) String() string { return "s3://memory" }

func (s *store) Put(_ context.Context, name string, r io.ReaderAt, size int64) error {
	content, err := io.ReadAll(io.NewSectionReader(r, 0, size))
	if err == nil {
		err = s.do("put", name, func() { s.objects[name] = content; s.puts.Add(1) })
	}
	if err == nil {
		err = s.do("reply", name, func() {})
	}
	return err
}

func (s *store) Get(_ context.Context, name string) (io.ReadCloser, error) {
	var content []byte
	var ok bool
	if err := s.do("get", name, func() { content, ok = s.objects[name] }); err != nil {
		return nil, err
	} else if !ok {
		return nil, fs.ErrNotExist
	}
	return io.NopCloser(bytes.NewReader(content)), nil
}

func (s *store) List(_ context.Context, prefix string) (objects []blob.Object, err error) {
	err = s.do("list", prefix, func() {
		for _, name := range slices.Sorted(maps.Keys(s.objects)) {
			if strings.HasPrefix(name, prefix) {
				objects = append(objects, blob.Object{Name: name, Size: int64(len(s.objects[name]))})
			}
		}
	})
	return objects, err
}

func (s *store) Delete(_ context.Context, name string) error {
	return s.do("delete", name, func() { delete(s.objects, name) })
}

// A fixture is a real member and an archive, on a fake clock.
type fixture struct {
	*testing.T
	member *membertest.Member
	client *sdk.Client
	store  *store // the runners' view
	direct *store // never fails
	keys   agefile.Keys
}

func simulate(t *testing.T, test func(*fixture)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m, objects := membertest.Open(t), &memory{objects: map[string][]byte{}}
		test(&fixture{T: t, member: m, client: m.Client(t), store: &store{memory: objects}, direct: &store{memory: objects}})
	})
}

// within waits for a condition, for at most the given simulated time.
func (f *fixture) within(limit time.Duration, what string, condition func() bool) {
	f.Helper()
	for deadline := time.Now().Add(limit); !condition(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			f.Fatalf("not within %v: %s", limit, what)
		}
	}
}

// A process is a running runner.
type process struct {
	log     *program.Output
	metrics *prometheus.Registry
	done    chan struct{}
	err     error
	cancel  func()
}

func (p *process) stop() {
	p.cancel()
	<-p.done
}

func (p *process) logged(text string) int { return strings.Count(p.log.String(), text) }

// metric returns the sum of a metric's series.
func (p *process) metric(name string) (sum float64) {
	families, _ := p.metrics.Gather()
	for _, family := range families {
		for _, m := range family.Metric {
			if family.GetName() == "muster_backup_"+name {
				sum += m.GetGauge().GetValue() + m.GetCounter().GetValue()
			}
		}
	}
	return sum
}

// launch starts a runner with the default settings, as changed by the options.
func (f *fixture) launch(options ...func(*Config)) *process {
	ctx, cancel := context.WithCancel(f.Context())
	p := &process{log: program.NewOutput(), metrics: prometheus.NewRegistry(), done: make(chan struct{}), cancel: cancel}
	cfg := Config{
		Cluster: sdk.Config{Endpoints: []string{"member:1"}, Dial: f.member.Dial}, Store: f.store, Unencrypted: true,
		Interval: DefaultInterval, Retain: DefaultRetain, LateAfter: time.Minute, VerifyWithin: 7 * day,
		Host: "host", TempDir: f.TempDir(), Logger: slog.New(slog.NewTextHandler(p.log, nil)), Metrics: p.metrics,
	}
	for _, option := range options {
		option(&cfg)
	}
	go func() {
		defer close(p.done)
		p.err = Run(ctx, cfg)
	}()
	f.Cleanup(func() {
		p.stop()
		if f.Failed() {
			f.Logf("a runner ended with %v:\n%s", p.err, p.log)
		}
	})
	return p
}

// start launches a runner and waits until it has backed up a write.
func (f *fixture) start(options ...func(*Config)) *process {
	f.Helper()
	p := f.launch(options...)
	f.within(5*time.Second, "the runner works", func() bool { return p.logged(" a timeline") > 0 || p.logged("new timeline") > 0 })
	f.archives(12*time.Second, f.put("started"))
	return p
}

// put writes a value to the key "k" and returns the revision.
func (f *fixture) put(value string) int64 {
	f.Helper()
	r, err := f.client.Put(f.Context(), "k", []byte(value))
	must.Do(f, err)
	return r.Header.Revision
}

func (f *fixture) open() (*vault.Vault, error) { return vault.Open(f.Context(), f.direct, f.keys) }

func (f *fixture) catalog() *archive.Catalog {
	f.Helper()
	v, err := f.open()
	if err != nil {
		return new(archive.Catalog)
	}
	c, err := v.Catalog(f.Context())
	must.Do(f, err)
	return c
}

// archives waits until a revision can be restored, and compares the key "k" with the member's.
func (f *fixture) archives(limit time.Duration, revision int64) {
	f.Helper()
	at := moment.Moment{Revision: revision}
	f.within(limit, fmt.Sprint("the archive has revision ", revision), func() bool {
		_, err := f.catalog().Plan(at, "")
		return err == nil
	})
	got, err := f.client.Get(f.Context(), "k", sdk.WithRev(revision))
	must.Do(f, err)
	f.restores(at, "", string(got.KVs[0].Value))
}

func (f *fixture) restores(at moment.Moment, timeline, want string) {
	f.Helper()
	v, err := f.open()
	must.Do(f, err)
	res, err := replay.Restore(f.Context(), v, at, replay.Options{Timeline: timeline})
	must.Do(f, err)
	if r, _ := res.View.KV.Get([]byte("k")); string(r.Value()) != want {
		f.Fatalf("the archive has the value %.40q at %+v, want %.40q", r.Value(), at, want)
	}
}

func (f *fixture) verify() error {
	v, err := f.open()
	if err == nil {
		_, err = replay.Verify(f.Context(), v, replay.VerifyOptions{})
	}
	return err
}

func (f *fixture) wantTimelines(n int) {
	f.Helper()
	if got := len(f.catalog().Timelines); got != n {
		f.Fatalf("the archive has %d timelines, want %d", got, n)
	}
}

// record returns the status record of the archive, or a zero record.
func (f *fixture) record() backupstatus.Record {
	f.Helper()
	v, err := f.open()
	if err != nil {
		return backupstatus.Record{}
	}
	stored, _ := f.member.View().KV.Get([]byte(backupstatus.Key(v.ID())))
	var r backupstatus.Record
	if stored != nil {
		r, _ = backupstatus.Decode(stored.Value())
	}
	return r
}

// A cable connects a runner to a member, and can be frozen.
type cable struct {
	member *membertest.Member
	frozen atomic.Bool
}

func (c *cable) dial(ctx context.Context, _ string) (net.Conn, error) {
	conn, err := c.member.Dial(ctx, "")
	if err != nil {
		return nil, err
	}
	return &cableConn{conn, c}, nil
}

type cableConn struct {
	net.Conn
	*cable
}

func (c *cableConn) Write(p []byte) (int, error) {
	if c.frozen.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func (c *cableConn) Read(p []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(p); err != nil || !c.frozen.Load() {
			return n, err
		}
	}
}

// through makes a runner reach the endpoints m0:1, m1:1 and so on through the cables.
func through(cables ...*cable) func(*Config) {
	return func(cfg *Config) {
		cfg.Cluster.Endpoints = nil
		for i := range cables {
			cfg.Cluster.Endpoints = append(cfg.Cluster.Endpoints, fmt.Sprintf("m%d:1", i))
		}
		cfg.Cluster.Dial = func(ctx context.Context, addr string) (net.Conn, error) { return cables[addr[1]-'0'].dial(ctx, addr) }
	}
}
