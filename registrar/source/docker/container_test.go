package docker

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"
)

// inspected returns a container with two published ports. The argument words is a list of labels
// and environment variables. The environment variables begin with $.
func inspected(t testing.TB, words string) *container.InspectResponse {
	var in container.InspectResponse
	if err := json.Unmarshal([]byte(`{"Id": "abc", "Name": "/box", "State": {"Running": true, "StartedAt": "2000-01-01T00:00:00Z"}, "HostConfig": {},
		"Config": {"Image": "example.com:5000/team/nginx:1", "Labels": {}, "ExposedPorts": {"80/tcp": {}}},
		"NetworkSettings": {"Networks": {"back": {"IPAddress": "10.1.0.2"}}, "Ports": {"81/tcp": null,
			"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}, {"HostIp": "::", "HostPort": "8080"}],
			"53/udp": [{"HostIp": "10.0.0.9", "HostPort": "5353"}]}}}`), &in); err != nil {
		t.Fatal(err)
	}
	for word := range strings.FieldsSeq(words) {
		key, value, _ := strings.Cut(word, "=")
		if word[0] == '$' {
			in.Config.Env = append(in.Config.Env, word[1:])
		} else {
			in.Config.Labels[key] = value
		}
	}
	return &in
}

func render(c runningContainer, _ bool) string {
	out := ""
	for _, s := range c.services {
		ports := strings.ReplaceAll(fmt.Sprint(s.Ports), " 0}", "}") // omits an unset Port.UDP
		out += fmt.Sprint(s.Name, " ", s.ID, " ", s.Addr, ports, " ", fmt.Sprint(s.Tags, s.Meta))
		for _, c := range s.Checks {
			out += " " + c.HTTP + c.TCP + c.Container
		}
		out += ";"
	}
	return strings.NewReplacer(" map[]", "", "map", "", " []", "").Replace(out) + c.problem
}

func TestLabelsBecomeServices(t *testing.T) {
	for words, want := range map[string]string{
		"": "", "$SERVICE_PASSWORD=x": "", "muster.enable=false SERVICE_NAME=x": "", "SERVICE_NAME=x SERVICE_IGNORE=1": "",
		"muster.port=none": "box box;",
		"muster.port=80 muster.check.tcp=true com.docker.compose.service=web":                            "web box [:{8080 tcp}] tcp;",
		"muster.name=Web_1 muster.ports.http=80 muster.tags=a,b muster.meta.a.b=c muster.check.http=/up": "Web_1 box [http:{8080 tcp}] [a b] [a.b:c] /up;",
		"muster.enable=true muster.web.port=80 muster.dns.port=53/udp":                                   "dns box-dns 10.0.0.9[:{5353 udp}];web box-web [:{8080 tcp}];",
		"SERVICE_TAGS=a SERVICE_CHECK_INTERVAL=5s SERVICE_80_CHECK_HTTP=/up":                             "nginx-53 h1:box:53:udp 10.0.0.9[:{5353 udp}] [a udp];nginx-80 h1:box:80 [:{8080 tcp}] [a] /up;",
		"$SERVICE_80_NAME=old SERVICE_80_NAME=web $SERVICE_80_ID=w $SERVICE_80_KEY=x SERVICE_80_TEAM=y":  "web w [:{8080 tcp}] [team:y];",
	} {
		if got := render(new(Config).describe(inspected(t, words), "h1")); got != want {
			t.Errorf("%s\n got %s\nwant %s", words, got, want)
		}
	}
}

func TestInvalidLabelErrors(t *testing.T) {
	for words, want := range map[string]string{
		"muster.enable=true": "found 2 ports", "muster.port=81": "not published", "muster.prot=80": `"prot" is unknown`,
		"muster.addr=10.0.0.2": `"addr" is unknown`, "muster.weight=much": `weight: invalid value "much"`,
		"muster.ports.a=80 muster.ports.b=53/udp": "different addresses",
		"muster.check.http=http://localhost:81/":  "own ports", "muster.check.tcp=localhost:81": "own ports",
		"muster.check.exec=true": "cannot define exec or container checks", "SERVICE_80_CHECK_SCRIPT=true": "cannot define exec or container checks",
	} {
		if c, _ := new(Config).describe(inspected(t, words), "h1"); len(c.services) > 0 || !strings.Contains(c.problem, want) {
			t.Errorf("%s: got %+v", words, c)
		}
	}
}

func TestBothPortsOfOneNameAreLocated(t *testing.T) {
	in := inspected(t, "muster.ports.dns=80/tcp,53/udp")
	in.NetworkSettings.Ports[network.MustParsePort("53/udp")][0].HostIP = netip.IPv4Unspecified()
	if got, want := render(new(Config).describe(in, "h1")), "box box [dns:{8080 tcp 5353}];"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestContainerAddressFollowsNetworkMode(t *testing.T) {
	in := inspected(t, "")
	cfg := Config{Network: "back", All: true}
	if got := render(cfg.describe(in, "h1")); got != "nginx h1:box:80 10.1.0.2[:{80 tcp}];" {
		t.Error(got)
	}
	in.HostConfig.NetworkMode = "host"
	if got := render(cfg.describe(in, "h1")); got != "nginx h1:box:80 [:{80 tcp}];" {
		t.Error(got)
	}
}

func TestOnlyStopSignalsDrainAContainer(t *testing.T) {
	in := inspected(t, "")
	in.Config.StopSignal = "SIGQUIT"
	c, _ := new(Config).describe(in, "h1")
	for name, drains := range map[string]bool{"1": false, "SIGHUP": false, "10": false, "": false, "3": true, "15": true, "SIGKILL": true} {
		at := func(d time.Duration) bool {
			return c.isStopping(map[signal]time.Time{{"abc", signalName(name)}: c.started.Add(d)})
		}
		if at(time.Second) != drains || at(-time.Second) {
			t.Errorf("signal %q: drains %t, and from before the start %t", name, at(time.Second), at(-time.Second))
		}
	}
}

func FuzzLabels(f *testing.F) {
	f.Add("muster.a.port=80 muster.a.check.http=/ muster.a.check.tls.skip_verify=true muster.check=x muster..=")
	f.Add("SERVICE_80_NAME=x $SERVICE_CHECK_HTTPS=/ SERVICE_=")
	f.Fuzz(func(t *testing.T, words string) {
		c, _ := new(Config).describe(inspected(t, words), "h1")
		for _, s := range c.services {
			if s.Trust != 0 || s.Addr != "" && s.Addr != "10.0.0.9" || len(s.Checks) > 0 && s.Checks[0].Exec != nil {
				t.Errorf("labels chose more than they may: %+v", s)
			}
		}
	})
}
