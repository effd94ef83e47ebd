package differential

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/goleak"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/rpc/v3electionpb"
	"github.com/musterhq/muster/recipes/rpc/v3lockpb"
)

// options holds the command-line flags.
type options struct {
	etcd, ours string
	record     string
	saved      string
	seed       uint64
	tree       int64
	time       time.Duration
	workers    int
	members    int
}

var opts options

func TestMain(m *testing.M) {
	flag.StringVar(&opts.etcd, "etcd", "", "path of the etcd binary (see make differential)")
	flag.StringVar(&opts.ours, "muster", "", "path of the muster binary (default: build it)")
	flag.StringVar(&opts.record, "record", "", "file in which to record etcd's responses")
	flag.StringVar(&opts.saved, "saved", "", "where to save etcd's snapshot and its inventory")
	flag.Uint64Var(&opts.seed, "seed", 1, "seed of the random programs")
	flag.Int64Var(&opts.tree, "tree", -1, "number of a single random program to run")
	flag.DurationVar(&opts.time, "time", time.Minute, "duration of the run")
	flag.IntVar(&opts.workers, "workers", 2, "how many pairs of servers run side by side")
	flag.IntVar(&opts.members, "members", 1, "how many members Muster has; each request goes to the next one")
	slot.LiftLimit()
	goleak.VerifyTestMain(m)
}

// maxFailures is how many random programs may fail before the run stops.
const maxFailures = 5

// treesPerPair is the number of random programs that run on one pair of servers. Replacing the
// servers regularly lets some programs run on a store that was never compacted.
const treesPerPair = 1500

// shortLease is the time limit for a program whose leases could expire. If such a program runs
// longer, its result is discarded.
const shortLease = 1200 * time.Millisecond

// A campaign runs many random programs.
type campaign struct {
	t        *testing.T
	programs programs
	home     string
	until    time.Time

	mu struct {
		sync.Mutex
		next         uint64
		trees        int
		requests     int
		inconclusive int
		crashes      int // number of times that etcd crashed
		failures     int
		excused      map[string]int
		answered     map[string]bool
	}
}

func TestEtcdAndMusterAnswerAlike(t *testing.T) {
	if opts.etcd == "" {
		t.Skip("no etcd to compare with: make differential builds it")
	}
	c := &campaign{t: t, home: scratch(t)}
	c.programs = programs{etcd: []string{opts.etcd}, ours: musterCommand(t), members: opts.members}
	c.mu.excused, c.mu.answered = map[string]int{}, map[string]bool{}
	if opts.tree >= 0 {
		c.one(t.Context(), generate(opts.seed, uint64(opts.tree)))
		return
	}
	if opts.members == 1 {
		c.scripts(t.Context())
	}
	c.until = time.Now().Add(opts.time)
	var wg sync.WaitGroup
	for range opts.workers {
		wg.Go(func() { c.work(t.Context()) })
	}
	wg.Wait()
	c.report()
}

// musterCommand returns the command that starts Muster. It builds the binary if none was specified.
func musterCommand(t *testing.T) []string {
	t.Helper()
	path := opts.ours
	if path == "" {
		var err error
		if path, err = cluster.Build(t.TempDir()); err != nil {
			t.Fatal(err)
		}
	}
	return []string{path, "server", "--dns-listen="}
}

// scripts runs each scripted program on new servers.
func (c *campaign) scripts(ctx context.Context) {
	for _, p := range scripts() {
		servers, err := c.programs.start(ctx, c.home)
		if err != nil {
			c.t.Fatal(err)
		}
		servers.etcd.model = nil // the model does not implement alarms or lease expiry
		if diff := c.try(ctx, servers, p, c.mu.excused); diff != "" {
			c.t.Errorf("script %q:\n%s\n%v", p.Name, diff, p)
		}
		c.count(servers)
		if err := servers.stop(); err != nil {
			c.t.Error(err)
		}
	}
}

// work runs random programs until the deadline.
func (c *campaign) work(ctx context.Context) {
	for c.shouldContinue() {
		servers, err := c.programs.start(ctx, c.home)
		if err != nil {
			c.t.Error(err)
			return
		}
		for n := 0; n < treesPerPair && c.shouldContinue(); n++ {
			if !c.next(ctx, servers) {
				break
			}
		}
		c.count(servers)
		if err := servers.stop(); err != nil {
			c.t.Error(err)
		}
	}
}

func (c *campaign) count(done *pair) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.requests += done.requests
	maps.Copy(c.mu.answered, done.answered)
}

func (c *campaign) shouldContinue() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Now().Before(c.until) && c.mu.failures < maxFailures
}

// next runs one random program and reports whether the servers can be reused.
func (c *campaign) next(ctx context.Context, servers *pair) bool {
	c.mu.Lock()
	n := c.mu.next
	c.mu.next++
	c.mu.Unlock()
	p := generate(opts.seed, n)
	excused := map[string]int{}
	etcd, ours, err := servers.run(ctx, p)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.trees++
	if err != nil && servers.etcd.gone() && !servers.ours.gone() {
		c.mu.crashes++
		c.t.Logf("etcd itself ended at %s:\n%s\n%v", p.Name, servers.etcd.logTail(), p)
		return false
	}
	if p.mayExpire() && max(etcd.took, ours.took) > shortLease {
		c.mu.inconclusive++
		return err == nil && servers.etcd.model != nil
	}
	diff := ""
	if err != nil {
		diff = err.Error()
	} else if diff = compare(p, etcd, ours, excused); diff == "" {
		for name, n := range excused {
			c.mu.excused[name] += n
		}
		return servers.etcd.model != nil
	}
	c.mu.failures++
	c.mu.Unlock()
	text := c.explain(ctx, p, diff)
	c.mu.Lock()
	c.t.Error(text)
	return false
}

// try runs a program and describes any difference, including a server failure.
func (c *campaign) try(ctx context.Context, servers *pair, p Program, excused map[string]int) string {
	etcd, ours, err := servers.run(ctx, p)
	if err != nil {
		return fmt.Sprintf("%v\netcd's log:\n%s\nmuster's log:\n%s", err, servers.etcd.logTail(), servers.ours.logTail())
	}
	return compare(p, etcd, ours, excused)
}

// one runs a single program and explains any difference.
func (c *campaign) one(ctx context.Context, p Program) {
	for _, warm := range []bool{false, true} {
		if diff := c.runOnNewServers(ctx, p, warm); diff != "" {
			c.t.Error(c.explain(ctx, p, diff))
			return
		}
	}
	c.t.Logf("%s: no difference\n%v", p.Name, p)
}

// runOnNewServers runs a program on new servers. If warm is true, it runs warmUp first.
func (c *campaign) runOnNewServers(ctx context.Context, p Program, warm bool) string {
	servers, err := c.programs.start(ctx, c.home)
	if err != nil {
		return err.Error()
	}
	defer func() {
		if err := servers.stop(); err != nil {
			c.t.Error(err)
		}
	}()
	if warm {
		if diff := c.try(ctx, servers, warmUp(), map[string]int{}); diff != "" {
			return diff
		}
	}
	return c.try(ctx, servers, p, map[string]int{})
}

// explain describes a failure, with the command that reproduces it. It shrinks the program if the
// failure also occurs on new servers.
func (c *campaign) explain(ctx context.Context, p Program, diff string) string {
	const attempts = 150
	text := fmt.Sprintf("%s:\n%s\n", p.Name, diff)
	for _, warm := range []bool{false, true} {
		if kind(c.runOnNewServers(ctx, p, warm)) != kind(diff) {
			continue
		}
		small := shrink(p, attempts, func(p Program) bool { return kind(c.runOnNewServers(ctx, p, warm)) == kind(diff) })
		return text + fmt.Sprintf("shrunk (on fresh servers, warmed up: %v) to\n%v\n%s\nagain: make differential SEED=%d ARGS=-tree=%s",
			warm, small, c.runOnNewServers(ctx, small, warm), opts.seed, treeOf(p))
	}
	return text + fmt.Sprintf("%v\nnot seen on fresh servers: it takes trees before it; again: make differential SEED=%d", p, opts.seed)
}

// kind classifies a failure by the method in which it occurred.
func kind(diff string) string {
	before, _, _ := strings.Cut(diff, ",")
	return before
}

func treeOf(p Program) (n string) {
	fmt.Sscanf(p.Name, "tree %s", &n)
	return n
}

func (c *campaign) report() {
	c.t.Logf("%d trees, %d requests compared, %d trees inconclusive (a lease could have run out), etcd crashed %d times",
		c.mu.trees, c.mu.requests, c.mu.inconclusive, c.mu.crashes)
	for _, name := range slices.Sorted(maps.Keys(c.mu.excused)) {
		c.t.Logf("%8d × %s", c.mu.excused[name], name)
	}
	// MemberPromote needs a second member, so internal/test/e2e tests it instead.
	c.mu.answered[clusterService+"MemberPromote"] = true
	for _, f := range []protoreflect.FileDescriptor{pb.File_rpc_proto, v3lockpb.File_v3lock_proto, v3electionpb.File_v3election_proto} {
		for i := range f.Services().Len() {
			for s, j := f.Services().Get(i), 0; j < s.Methods().Len(); j++ {
				full := fmt.Sprintf("/%s/%s", s.FullName(), s.Methods().Get(j).Name())
				if !c.mu.answered[full] && opts.members == 1 {
					c.t.Errorf("%s never succeeded: add a step that calls it successfully", full)
				}
			}
		}
	}
	for _, d := range differences() {
		if c.mu.excused[d.name] == 0 && opts.members == 1 {
			c.t.Errorf("the difference %q never occurred: remove it from the list, or add a script that shows it", d.name)
		}
	}
}
