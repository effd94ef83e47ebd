package consul

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/testutil/followtest"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// rig runs the API on a real member, catalog and registrar under synctest. Its access rule is
// simple: a caller may access a key if the key contains the caller's token as a substring.
type rig struct {
	*testing.T
	cfg     Config
	dir     string
	api     atomic.Pointer[API]
	revoked sync.Map

	member  *membertest.Member
	network membertest.Network
	direct  *sdk.Client // reaches the member even while the network is cut
	// If noLinks is true, the next catalog that the rig opens does not read the replicas of other
	// data centres.
	noLinks bool
	follow  catalog.Scope
	probe   catalog.ProbeScope
}

type tokenKey struct{}

func inBubble(t *testing.T, test func(*rig)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := &rig{T: t, dir: t.TempDir()}
		r.connect(followtest.Open(t).Member)
		client := must.Get(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{memberAddress}, Dial: r.network.Dial}))
		defer client.Close()
		r.cfg = Config{
			Client: client, MayRead: r.permit, MayWrite: r.permit, File: filepath.Join(r.dir, "services"), MaxStale: time.Minute,
			Identify: func(q *http.Request, token string) context.Context {
				return context.WithValue(q.Context(), tokenKey{}, token)
			},
			Revision: func(ctx context.Context) (int64, error) {
				res, err := client.Get(ctx, "a")
				return res.Header.Revision, err
			},
		}
		r.start()
		defer r.stop()
		test(r)
	})
}

const memberAddress = "member:1"

// connect routes the cluster's address to m.
func (r *rig) connect(m *membertest.Member) {
	r.member, r.direct = m, m.Client(r.T)
	r.network.Set(memberAddress, m)
}

// write applies steps in the notation of the golden transcripts.
func (r *rig) write(steps ...string) {
	r.Helper()
	for _, step := range steps {
		golden.Write(r.T, r.direct, step)
		if r.follow == catalog.FollowUsed {
			r.pass(200 * time.Millisecond) // the member combines changes that come in quick succession
		}
	}
}

func (r *rig) permit(ctx context.Context, key string) error {
	token := ctx.Value(tokenKey{}).(string)
	if token == "unverifiable" && strings.HasPrefix(key, linkstate.Prefix) {
		return sdk.ErrUnavailable
	} else if token == "unverifiable" {
		return nil
	}
	if _, revoked := r.revoked.Load(token); revoked || !strings.Contains(key, token) {
		return sdk.ErrPermissionDenied
	}
	return nil
}

func (r *rig) start() {
	r.cfg.Catalog = must.Get(catalog.Open(r.Context(), catalog.Config{
		Client: r.cfg.Client, MaxAge: r.cfg.MaxStale, Follow: r.follow, Probe: r.probe,
		OnChange: func(ch catalog.Change) {
			if a := r.api.Load(); a != nil {
				a.Changed(ch)
			}
		},
	}))
	if !r.noLinks {
		r.cfg.Catalog.FollowLinks()
	}
	r.cfg.Registrar = must.Get(registrar.Open(r.Context(), registrar.Config{
		Node: registrar.NodeConfig{Name: "h1", Addr: "127.0.0.1"}, Lease: registrar.LeaseConfig{File: filepath.Join(r.dir, "lease")},
	}, registrar.Options{Store: registrar.NewStore(r.cfg.Client), Probe: func(
		_ context.Context, c registry.Check,
	) probe.Result {
		r.Errorf("%s would have been probed", c.Target)
		return probe.Result{}
	}}))
	r.api.Store(must.Get(Open(r.Context(), r.cfg)))
	r.pass(time.Second)
}

func (r *rig) stop() {
	r.api.Swap(nil).Close()
	r.cfg.Registrar.Abandon()
	r.cfg.Catalog.Close()
}

func (r *rig) pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

type answer struct {
	*httptest.ResponseRecorder
	rig  *rig
	line string
}

// do sends the request in line, which has the form "METHOD path-below-v1 [body]". headers holds
// alternating names and values.
func (r *rig) do(line string, headers ...string) answer {
	parts := strings.SplitN(line, " ", 3)
	q := httptest.NewRequestWithContext(r.Context(), parts[0], "http://localhost/v1/"+parts[1], strings.NewReader(strings.Join(parts[2:], "")))
	for i := 0; i < len(headers); i += 2 {
		q.Header.Set(headers[i], headers[i+1])
		if headers[i] == "Host" {
			q.Host = headers[i+1]
		}
	}
	a := answer{httptest.NewRecorder(), r, line}
	r.api.Load().ServeHTTP(a.ResponseRecorder, q)
	return a
}

// The method "is" checks the response's status code, and that the body contains each string in
// parts. A string that begins with "!" must instead be absent. A string that begins with "=" must
// equal the whole body.
func (a answer) is(code int, parts ...string) answer {
	a.rig.Helper()
	body, ok := a.Body.String(), a.Code == code
	for _, part := range parts {
		switch part[0] {
		case '!':
			ok = ok && !strings.Contains(body, part[1:])
		case '=':
			ok = ok && body == part[1:]
		default:
			ok = ok && strings.Contains(body, part)
		}
	}
	if !ok {
		a.rig.Errorf("%.200s: got %d %.2000s\nwant %d %q", a.line, a.Code, body, code, parts)
	}
	return a
}

func (a answer) index() string { return a.Header().Get("X-Consul-Index") }

// aged checks that the age of the data, as reported in the response headers, is in the range
// [least, most]. Pass 0 for both bounds to expect up-to-date data.
func (a answer) aged(least, most time.Duration) answer {
	a.rig.Helper()
	ms, err := strconv.Atoi(a.Header().Get("X-Consul-LastContact"))
	age := time.Duration(ms) * time.Millisecond
	if err != nil || age < least || age > most || a.Header().Get("X-Consul-KnownLeader") != strconv.FormatBool(most == 0) {
		a.rig.Errorf("%s: got %v, want an age from %v to %v", a.line, a.Header(), least, most)
	}
	return a
}

func (a answer) current() answer {
	a.rig.Helper()
	return a.aged(0, 0)
}

// after checks that the response's index is higher than the index of an earlier response.
func (a answer) after(earlier answer) answer {
	a.rig.Helper()
	if now, _ := strconv.Atoi(a.index()); now <= must.Get(strconv.Atoi(earlier.index())) {
		a.rig.Errorf("%s: index %q does not follow %s", a.line, a.index(), earlier.index())
	}
	return a
}

// watch starts a blocking query at the path's current index. The path must end in ? or &.
func (r *rig) watch(path string) chan answer {
	r.Helper()
	done, index := make(chan answer, 1), r.do("GET "+path).index()
	go func() { done <- r.do("GET " + path + "index=" + index) }()
	r.blocked(done)
	return done
}

func (r *rig) blocked(queries ...chan answer) {
	r.Helper()
	r.pass(2 * time.Second)
	for _, q := range queries {
		if len(q) > 0 {
			a := <-q
			r.Fatalf("%s returned %d at index %s: %s", a.line, a.Code, a.index(), a.Body)
		}
	}
}

func (r *rig) woken(q chan answer) answer {
	r.Helper()
	r.pass(time.Millisecond)
	if len(q) == 0 {
		r.Fatal("the query still blocks")
	}
	return <-q
}

func (r *rig) register(name, more string) {
	r.Helper()
	r.do(fmt.Sprintf(`PUT agent/service/register {"Name":%q,"Port":80,"Check":{"TTL":"1h","Status":"passing"}%s}`, name, more)).is(200, "=")
}
