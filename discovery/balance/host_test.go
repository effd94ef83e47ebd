package balance

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/partialtest"
)

// reach returns the hosts to which the balancer sends the requests for a URL. The URL's host is
// relative to the zone.
func reach(ctx context.Context, b *Balancer, url string) (string, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, url+".muster.internal", nil)
	if err != nil {
		return "", err
	}
	hosts := map[string]bool{}
	for range 8 {
		resp, err := b.Transport(echoHost{}).RoundTrip(r)
		if err != nil {
			return "", err
		}
		resp.Body.Close()
		hosts[resp.Status] = true
	}
	return strings.Join(slices.Sorted(maps.Keys(hosts)), " "), nil
}

// expectHosts checks where the requests for each URL go. An error must contain the wanted text, and
// "resolver" stands for a request that passes through.
func expectHosts(t *testing.T, steps []string, want map[string]string) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := partialtest.Start(t)
		c.Write(steps...)
		for _, scope := range []catalog.Scope{catalog.FollowAll, catalog.FollowUsed} {
			b := openBalancer(t, Config{Client: c.Client(), Follow: scope, Policy: "rr"})
			for url, want := range want {
				got, err := reach(t.Context(), b, url)
				if strings.HasSuffix(url+".muster.internal", "//"+got) {
					got = "resolver"
				}
				if got != want && (!errors.Is(err, ErrNoInstance) || !strings.HasSuffix(err.Error(), want)) {
					t.Errorf("%v: %s: got %q, %v; want %q", scope, url, got, err, want)
				}
			}
		}
	})
}

func TestHostsMeanWhatTheyMeanInDNS(t *testing.T) {
	const a, b = "10.0.0.1:80", "10.0.0.2:80"
	expectHosts(t, []string{
		"inst web/a 10.0.0.1:80/http 10.0.0.1:81/admin tags=V2,1.2,_x,zone zone=z1", "inst web/b 10.0.0.2:80/http tags=v2,blue",
		"inst web/sick 10.0.0.3:80/http", "health web/sick CRITICAL",
		`svc web {"aliases":["shop","www.prod","taken"],"failover_dcs":["eu"]}`,
		"inst eu:web/sick 10.2.0.1:80/http", `svc eu:web {"aliases":["far"]}`,
		"inst web.shop/a 10.0.1.1:80/http", "inst " + registry.Label("Web_1") + "/a 10.0.2.1:80/http",
		`svc mail {"external_name":"mail.example"}`, "inst job/a",
		`key /skydns/internal/muster/taken/@a-00 {"host":"10.9.9.9"}`, `key /skydns/internal/muster/shop/sub/@a-00 {"host":"10.9.9.9"}`,
		`key /skydns/internal/muster/shopping {"host":"10.9.9.9"}`,
	}, map[string]string{
		"http://WEB.svc": a + " " + b, "http://web.shop.svc": "10.0.1.1:80", "http://Web_1.svc": "10.0.2.1:80",
		"http://v2.tag.web.svc": a + " " + b, "http://blue.tag.v2.tag.web.svc": b, "http://_x.tag.web.svc": a,
		"http://z1.zone.web.svc": a, "http://_admin._tcp.zone.tag.web.svc": "10.0.0.1:81",
		"http://b.web.default.svc": b, "http://a._admin._tcp.web.svc": "10.0.0.1:81",
		"http://sick.web.default.svc": "sick.web.default, port http", "http://none.tag.web.svc": "none.tag.web.default, port http",
		"http://shop": a + " " + b, "http://blue.tag.www.prod": b, "http://far.eu.dc": "10.2.0.1:80", "http://shop.us.dc": a + " " + b,
		"http://web.service": a + " " + b, "http://1.2.web.service": a, "http://_web._blue.service": b, "http://_web._blue": b,
		"http://web.service.eu": "10.2.0.1:80", "http://web.svc.eu.dc": "10.2.0.1:80",

		"http://taken": "resolver", "http://shopping": "resolver", "http://far": "resolver", "http://h1.node": "resolver",
		"http://mail.svc": "resolver", "http://job.service": "resolver", "http://web.service.nowhere": "resolver",
		"http://_dns._udp.web.svc": "resolver", "http://svc": "resolver", "http://dc": "resolver", "http://a..svc": "resolver",
	})
}

func TestURLsReachPortsThatAreNotNamedAfterTheScheme(t *testing.T) {
	expectHosts(t, []string{
		"inst bare/a 10.0.0.1:80", "inst bare/b 10.0.0.2:90/admin 10.0.0.2:80/http", "inst bare/c 10.0.0.3:90/metrics",
		"inst only/a 10.0.0.1:80/web", "inst plain/a 10.0.0.1:80/http", "inst two/a 10.0.0.1:80/web 10.0.0.1:90/admin",
		"inst sick/a 10.0.0.1:80/http", "health sick/a CRITICAL", "inst sick/b 10.0.0.2:90/metrics",
		"inst renamed/a 10.0.0.1:80/web 10.0.0.1:80/api", "inst renamed/b 10.0.0.2:80/web",
	}, map[string]string{
		"http://renamed.svc": "10.0.0.1:80 10.0.0.2:80", "http://_api._tcp.renamed.svc": "10.0.0.1:80",
		"http://bare.svc": "10.0.0.1:80 10.0.0.2:80", "https://bare.svc": "10.0.0.1:80", "http://_http._tcp.bare.svc": "10.0.0.2:80",
		"http://only.svc": "10.0.0.1:80", "http://_http._tcp.only.svc": errNoPort.Error(),
		"https://plain.svc": errNoPort.Error(), "http://two.svc": errNoPort.Error(), "http://sick.svc": errNoPort.Error(),
	})
}

func TestStartingInstanceWithANewPortNameHidesNoHealthyOne(t *testing.T) {
	expectHosts(t, []string{
		"inst web/old 10.0.0.1:80/web", `inst web/new 10.0.0.2:80/http {"state":"STARTING"}`,
		"inst api/exporter 10.0.0.1:90/metrics", `inst api/new 10.0.0.2:80/http {"state":"STARTING"}`,
	}, map[string]string{"http://web.svc": "10.0.0.1:80", "http://api.svc": errNoPort.Error()})
}

func TestTagsInHostsMayHaveDots(t *testing.T) {
	expectHosts(t, []string{
		"inst web/a 10.0.0.1:80/http tags=v1.2", "inst web/b 10.0.0.2:80/http", `svc web {"aliases":["shop"]}`,
	}, map[string]string{"http://v1.2.tag.web.svc": "10.0.0.1:80", "http://v1.2.tag.shop": "10.0.0.1:80"})
}

func TestCustomRecordsDoNotKeepWaitingForTheStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := partialtest.Start(t)
		c.Disconnect()
		b, began := openBalancer(t, Config{Client: c.Client()}), time.Now()
		if got, err := reach(t.Context(), b, "http://printer"); got != "printer.muster.internal" || time.Since(began) > loadTimeout {
			t.Errorf("got %q, %v after %v", got, err, time.Since(began))
		}
	})
}
