package balance

import (
	"context"
	"net/http"
	"net/url"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"
)

// delays responds to each request after the delay of its host, unless the request ends first.
type delays map[string]time.Duration

func (d delays) RoundTrip(r *http.Request) (*http.Response, error) {
	select {
	case <-time.After(d[r.URL.Host]):
		return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
}

func targetOf(addrs ...string) *target {
	tg := &target{}
	tg.mu.group = &group{policy: "rr", known: true}
	for _, addr := range addrs {
		tg.mu.group.add(at(addr, placement{weight: 1}))
	}
	return tg
}

func ejectedOf(tg *target) (addrs string) {
	for _, e := range tg.mu.group.endpoints {
		if e.candidate(time.Now()).ejected {
			addrs += e.addr
		}
	}
	return addrs
}

func TestHTTPTimeoutsEjectOnlyAnInstanceThatIsToBlame(t *testing.T) {
	const ms = time.Millisecond
	// A step sends n requests to a host. A request ends after timeout, by its deadline unless
	// cancel is set.
	type step struct {
		host    string
		n       int
		timeout time.Duration
		cancel  bool
	}
	for name, c := range map[string]struct {
		steps []step
		want  string
	}{
		"silent":                 {[]step{{"a", 1, 100 * ms, false}, {"silent", 5, 100 * ms, false}}, "silent"},
		"silent before a spare":  {[]step{{"silent", 5, 100 * ms, false}}, "silent"},
		"cancelled":              {[]step{{"silent", 9, 100 * ms, true}}, ""},
		"cancelled in between":   {[]step{{"silent", 4, 100 * ms, false}, {"silent", 1, 100 * ms, true}, {"silent", 1, 100 * ms, false}}, "silent"},
		"expired before sending": {[]step{{"a", 9, 0, false}}, ""},
		"faster than ever":       {[]step{{"a", 1, 100 * ms, false}, {"a", 9, 10 * ms, false}}, ""},
		"too short for all":      {[]step{{"silent", 1, 10 * ms, false}, {"a", 9, 10 * ms, false}}, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			tg, rt := targetOf("a", "silent"), &transport{base: delays{"a": 50 * ms, "silent": time.Hour}}
			endpoints := map[string]*endpoint{"a": tg.mu.group.endpoints[0], "silent": tg.mu.group.endpoints[1]}
			for _, s := range c.steps {
				for range s.n {
					ctx, cancel := context.WithTimeout(t.Context(), s.timeout)
					if s.cancel {
						time.AfterFunc(s.timeout-ms, cancel)
					}
					r := &http.Request{URL: &url.URL{Scheme: "http"}}
					if resp, err := rt.send(tg, endpoints[s.host], r.WithContext(ctx)); err == nil {
						resp.Body.Close()
					}
					cancel()
				}
			}
			if got, left := ejectedOf(tg), endpoints["a"].outstanding+endpoints["silent"].outstanding; got != c.want || left != 0 {
				t.Errorf("%s: ejected %q with %d requests outstanding, want %q and 0", name, got, left, c.want)
			}
		})
	}
}

func TestGRPCTimeoutsEjectASilentInstance(t *testing.T) {
	late := status.Error(codes.DeadlineExceeded, "")
	for name, c := range map[string]struct {
		done balancer.DoneInfo
		want string
	}{
		"silent":                   {balancer.DoneInfo{Err: late}, "a"},
		"a stream with a deadline": {balancer.DoneInfo{Err: late, BytesReceived: true}, ""},
		"cancelled":                {balancer.DoneInfo{Err: status.Error(codes.Canceled, "")}, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			tg := targetOf("a", "b")
			p := picker{target: tg, conns: map[*endpoint]conn{
				tg.mu.group.endpoints[0]: {state: connectivity.Ready},
				tg.mu.group.endpoints[1]: {state: connectivity.TransientFailure},
			}}
			for range maxFailures {
				picked, err := p.Pick(balancer.PickInfo{Ctx: t.Context()})
				if err != nil {
					t.Fatal(err)
				}
				<-time.After(time.Second)
				picked.Done(c.done)
			}
			if got := ejectedOf(p.target); got != c.want {
				t.Errorf("%s: ejected %q, want %q", name, got, c.want)
			}
		})
	}
}
