package security

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/identity/signin"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

var loginHosts = flag.Int("login-hosts", 0, "how many hosts log in, with the default bcrypt cost; 0: 12 hosts, with the lowest cost")

// A passwordFleet is three members, and hosts that each have a password, a ticket file and a lease.
type passwordFleet struct {
	*testing.T
	*cluster.Cluster
	dir      string
	users    int
	clients  []*sdk.Client
	sessions []*sdk.Session
}

func TestHostsHashTheirPasswordsOnlyAtTheirFirstLogin(t *testing.T) {
	slot.Parallel(t)
	hosts, secret := cmp.Or(*loginHosts, 12), filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("signing secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		token string
		users int
	}{
		"own users":     {"simple", hosts},
		"shared user":   {"simple", 1},
		"signed tokens": {"jwt,sign-method=HS256,priv-key=" + secret, hosts},
	} {
		// The short run uses signed tokens, because a role change forces their holders to log in.
		if *loginHosts == 0 && c.token == "simple" {
			continue
		}
		t.Run(name, func(t *testing.T) {
			flags := []string{"--auth-token=" + c.token, "--auth-token-ttl=2"}
			if *loginHosts == 0 {
				flags = append(flags, "--bcrypt-cost=4", "--unsafe-no-fsync")
			} else {
				flags = append(flags, "--heartbeat-interval=100", "--election-timeout=1000")
			}
			f := &passwordFleet{
				T: t, Cluster: cluster.Start(t, 3, flags...), dir: t.TempDir(), users: c.users,
				clients: make([]*sdk.Client, hosts), sessions: make([]*sdk.Session, hosts),
			}
			f.run()
		})
	}
}

func (f *passwordFleet) run() {
	root := f.addUsers()
	before, began := f.hashes(0, 1, 2), time.Now()
	f.eachHost(f.startHost)
	cold := f.hashes(0, 1, 2)
	f.Logf("%d hosts logged in with %d hashes in %v", len(f.clients), cold-before, time.Since(began).Round(time.Millisecond))
	// Each member hashes a shared password at most once in each of its hashing slots.
	if cold-before > f.users*5/4+len(f.Members)*runtime.NumCPU() {
		f.Errorf("%d users cost %d hashes", f.users, cold-before)
	}

	f.step("a role change", []int{0, 1, 2}, func() {
		f.persist(func(ctx context.Context) error {
			_, err := pb.NewAuthClient(root.Conn()).RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: "unrelated"})
			return err
		})
	})
	var leader int
	for i, m := range f.Members {
		if f.metric(m, "etcd_server_is_leader") == 1 {
			leader = i
		}
	}
	others := []int{(leader + 1) % 3, (leader + 2) % 3}
	f.step("the leader's death", others, func() { f.Members[leader].Kill() })
	f.step("a restart of all members", nil, func() {
		f.Members[others[0]].Kill()
		f.Members[others[1]].Kill()
		for _, m := range f.Members {
			m.Restart(f)
		}
	})
	f.step("a restart of all hosts", nil, func() { f.eachHost(f.startHost) })
	if n := f.hashes(0, 1, 2); n != 0 {
		f.Errorf("the restarts cost %d hashes", n)
	}
}

// step causes an event, and checks that all hosts then still have their leases and that the given
// members have hashed nothing.
func (f *passwordFleet) step(what string, members []int, event func()) {
	before, began := f.hashes(members...), time.Now()
	event()
	f.eachHost(func(i int) {
		f.persist(func(ctx context.Context) error {
			_, err := f.clients[i].Put(ctx, fmt.Sprint("/hosts/", i), []byte(what), sdk.WithLease(f.sessions[i].Lease()))
			return cmp.Or(f.sessions[i].Err(), err)
		})
	})
	f.Logf("all hosts had written %v after %s", time.Since(began).Round(time.Millisecond), what)
	if n := f.hashes(members...) - before; n != 0 {
		f.Errorf("%s cost %d hashes", what, n)
	}
}

func (f *passwordFleet) open(user string, account *signin.Account) *sdk.Client {
	cfg := sdk.Config{Username: user, Password: "password of " + user, Internal: clientinfo.Options{Account: account}}
	for _, m := range f.Members {
		cfg.Endpoints = append(cfg.Endpoints, m.URL(m.Client))
	}
	client := harness.Must[*sdk.Client](f.T)(sdk.Open(f.Context(), cfg))
	f.Cleanup(func() { client.Close() })
	return client
}

// addUsers enables authentication, and returns root's client.
func (f *passwordFleet) addUsers() *sdk.Client {
	ctx, root := harness.Within(f.T, time.Hour), f.open("root", nil)
	auth, check := pb.NewAuthClient(root.Conn()), func(_ any, err error) {
		if err != nil {
			f.Fatal(err)
		}
	}
	add := func(user, role string) {
		check(auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: user, Password: "password of " + user}))
		check(auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: user, Role: role}))
	}
	check(auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: "host"}))
	perm := &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte("/hosts/"), RangeEnd: []byte("/hosts0")}
	check(auth.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: "host", Perm: perm}))
	add("root", "root")
	for i := range f.users {
		add(fmt.Sprint("host", i), "host")
	}
	check(auth.AuthEnable(ctx, &pb.AuthEnableRequest{}))
	check(root.Get(ctx, "x"))
	return root
}

// startHost starts or restarts a host. Like an agent, it keeps its ticket file and its lease.
func (f *passwordFleet) startHost(i int) {
	opts := []sdk.SessionOption{sdk.WithTTL(30 * time.Second)}
	if old := f.sessions[i]; old != nil {
		old.Orphan()
		f.clients[i].Close()
		opts = append(opts, sdk.WithSessionLease(old.Lease()))
	}
	account := signin.OpenAccount(filepath.Join(f.dir, strconv.Itoa(i)), slog.New(slog.DiscardHandler))
	f.clients[i] = f.open(fmt.Sprint("host", i%f.users), account)
	f.persist(func(ctx context.Context) (err error) {
		if f.sessions[i], err = sdk.NewSession(ctx, f.clients[i], opts...); err == nil {
			f.Cleanup(f.sessions[i].Orphan)
		}
		return err
	})
}

func (f *passwordFleet) eachHost(do func(i int)) {
	var hosts sync.WaitGroup
	for i := range f.clients {
		hosts.Go(func() { do(i) })
	}
	hosts.Wait()
	if f.Failed() {
		f.FailNow()
	}
}

// persist repeats a call with the SDK's usual timeout while its error is transient.
func (f *passwordFleet) persist(call func(context.Context) error) {
	all := harness.Within(f.T, time.Minute+time.Duration(*loginHosts)*time.Second)
	for {
		ctx, cancel := context.WithTimeout(all, 5*time.Second)
		err := call(ctx)
		again := sdk.IsTransient(err) || ctx.Err() != nil
		cancel()
		if err == nil {
			return
		} else if !again || !retry.Sleep(all, 20*time.Millisecond) {
			f.Error(err)
			return
		}
	}
}

func (f *passwordFleet) hashes(members ...int) (sum int) {
	for _, i := range members {
		sum += f.metric(f.Members[i], "muster_server_password_hashes_total")
	}
	return sum
}

func (f *passwordFleet) metric(m *harness.Member, name string) (value int) {
	cluster.Eventually(f.T, time.Minute, 20*time.Millisecond, "the metric "+name, func() bool {
		q := harness.Must[*http.Request](f.T)(http.NewRequestWithContext(f.Context(), http.MethodGet,
			m.URL(m.Client)+"/metrics", nil))
		q.Close = true
		r, err := http.DefaultClient.Do(q)
		if err != nil {
			return false
		}
		defer r.Body.Close()
		text, _ := io.ReadAll(r.Body)
		_, rest, _ := strings.Cut(string(text), "\n"+name+" ")
		_, err = fmt.Sscan(rest, &value)
		return err == nil
	})
	return value
}
