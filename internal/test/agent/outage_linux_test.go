package agent

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

var outage = flag.Duration("outage", 0, "how long the cluster stays down, at least")

func TestHostsAnswerThroughAnOutageAndAgreeAfterIt(t *testing.T) {
	c := startCluster(t, 3)
	settings := enableAuth(t, c) + "etcd: {listen: '127.0.0.1:0', prefixes: [config/]}"
	ctl(t, c, "role grant-permission agent read config/ --prefix", "role grant-permission reader read config/ --prefix", "put config/a 1")
	const web = "10.0.0.0 10.0.0.1 10.0.0.2"
	addrs := strings.Fields(web)
	var hosts []*host
	for i, addr := range addrs {
		hosts = append(hosts, newHost(t, c.Endpoints(), fmt.Sprint("h", i), settings, service("web", addr), service("job0", addr)))
	}
	for _, h := range hosts {
		h.awaitAddresses("web", web)
		h.awaitStored("registry.copy", "h0-web", "h1-web", "h2-web")
		h.awaitStored("permits", "reader")
		eventually(t, "an etcd read", "1", h.readConfig)
		h.restart() // flushes the agent's state to disk
		h.awaitAddresses("web", web)
		info, err := os.Stat(filepath.Join(h.dir, "data", "registry.copy"))
		must.Do(t, err)
		equal(t, "mode of the copy", info.Mode().String(), "-rw-------")
	}
	for i := range 3 {
		c.Kill(i)
	}
	down, round := time.Now(), 0
	for round == 0 || time.Since(down) < *outage {
		round++
		for i, h := range hosts {
			h.configure(service("web", addrs[i]), service(fmt.Sprint("job", round), addrs[i]))
		}
		hosts[1+round%2].restart()
		hosts[2-round%2].reboot()
		equal(t, "reload", hosts[0].agent("reload"), "reloaded")
		for _, h := range hosts {
			h.awaitStale("web", web, down)
			eventually(t, "an etcd read", "1, aged", h.readConfig)
		}
	}
	contains(t, follow(t, hosts[1].http, "web?rev=1")(), "snapshot", `"reset":true`, "h2-web")
	contains(t, hosts[1].agent("status"), "cannot read from the cluster")

	for i := range 3 {
		c.Restart(i)
	}
	back := time.Now()
	last := fmt.Sprint("job", round)
	for _, h := range hosts {
		h.awaitAddresses("web", web)
		h.awaitAddresses(last, web)
		h.awaitAddresses("job0", "")
		eventually(t, "an etcd read", "1", h.readConfig)
	}
	for _, server := range []string{"root:secret@" + member(c), hosts[0].http, hosts[1].http, hosts[2].http} {
		eventually(t, "services at "+server, last+" web", func() string {
			return sorted(regexp.MustCompile(`job\d+|web`).FindAllString(call("GET", server, "/v1/services", ""), -1))
		})
	}
	if time.Since(back) > time.Minute {
		t.Error("the agents took more than a minute to converge")
	}
	t.Logf("down for %v with %d rounds of restarts and reboots; all agreed %v after", back.Sub(down), round, time.Since(back))
}

// readConfig logs in at the agent's etcd endpoint and makes a serializable read of config/a.
func (h *host) readConfig() string {
	client, err := sdk.Open(h.t.Context(), sdk.Config{Endpoints: []string{h.address("etcd-listen")}, Username: "reader", Password: "secret", Timeout: waitTimeout})
	must.Do(h.t, err)
	defer client.Close()
	var header metadata.MD
	r, err := pb.NewKVClient(client.Conn()).Range(h.t.Context(), &pb.RangeRequest{Key: []byte("config/a"), Serializable: true}, grpc.Header(&header))
	must.Do(h.t, err)
	if len(header.Get("muster-age")) > 0 {
		return string(r.Kvs[0].Value) + ", aged"
	}
	return string(r.Kvs[0].Value)
}

// awaitStale waits until DNS, HTTP and the agent's metric all report an age of the data that
// matches the length of the outage. The parameter "down" is the time at which the outage began.
// During the wait, every answer must contain the addresses in the parameter "want".
func (h *host) awaitStale(name, want string, down time.Time) {
	h.t.Helper()
	eventually(h.t, "ages that are missing or wrong", "", func() (wrong string) {
		least := time.Since(down) - time.Second
		byDNS, byHTTP := resolve(h.dns, name), lookup(h.http, name)
		equal(h.t, "DNS", byDNS.text, want)
		equal(h.t, "HTTP", byHTTP.text, want)
		metric := regexp.MustCompile(`\nmuster_agent_copy_age_seconds (\d+)`).FindStringSubmatch(call("GET", h.http, "/metrics", ""))[1]
		for _, text := range []string{byDNS.age, byHTTP.age, metric} {
			if age, err := parse.Duration(text); err != nil || age < least || age > least+2*time.Minute {
				wrong += fmt.Sprintf("%q ", text)
			}
		}
		return wrong
	})
}

func TestAnswersEndAtMaxStale(t *testing.T) {
	c := startCluster(t, 1)
	h := newHost(t, c.Endpoints(), "h", "max-stale: 2s", service("web", "10.0.0.1"))
	h.awaitAddresses("web", "10.0.0.1")
	c.Kill(0)
	eventually(t, "DNS", "SERVFAIL", func() string { return resolve(h.dns, "web").text })
	contains(t, call("GET", h.http, "/v1/services/web", ""), "503", "--max-stale")
	contains(t, call("GET", h.http, "/readyz", ""), "503")
	h.reboot()
	equal(t, "DNS after a reboot", resolve(h.dns, "web").text, "SERVFAIL")
}

func TestStoredRecordsAreAnsweredAfterARebootWithoutTheCluster(t *testing.T) {
	c := startCluster(t, 1)
	ctl(t, c, "dns set db.muster.internal A 10.0.0.9")
	h := newHost(t, c.Endpoints(), "h", "", service("web", "10.0.0.1"))
	h.awaitStored("dns-records.copy", "10.0.0.9")
	h.awaitStored("registry.copy", "h-web")
	h.awaitStored("permits", "users_on")
	c.Kill(0)
	h.reboot()
	equal(t, "DNS", resolve(h.dns, "db.muster.internal.").text, "10.0.0.9")
	equal(t, "HTTP with users off", lookup(h.http, "web").text, "10.0.0.1")
}
