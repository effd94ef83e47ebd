package clients

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/balance"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/sdk"
)

// A lookupSite is the data centre us, with a link from eu, and an agent and a balancer that read it.
type lookupSite struct {
	*testing.T
	us, eu   *harness.Member
	agent    *harness.AgentHost
	client   *sdk.Client
	balancer *balance.Balancer
	services []string
	remote   map[string]bool // the instances in eu, as SERVICE/LETTER
}

// newLookupSite starts the readers last, because a template keeps the instances that it has seen.
func newLookupSite(t *testing.T, all []situation) *lookupSite {
	s := &lookupSite{T: t, remote: map[string]bool{}}
	s.us, s.eu = harness.NewMember(t, "us", "--allow-insecure"), harness.NewMember(t, "eu", "--allow-insecure")
	for _, m := range []*harness.Member{s.us, s.eu} {
		m.Start(t)
		harness.MustCtl(t, m.Client, "dc", "name", m.Name)
	}
	harness.Start(t, program.NewOutput(), "", []string{"MUSTER_LINK_DATA_DIR=" + t.TempDir()}, harness.Muster,
		"link", "eu", "--endpoints", s.us.Client, "--from", s.eu.Client)

	config := "node: {name: reader, addr: 127.0.0.1}\ntemplates:\n"
	for _, c := range all {
		s.arrange(c)
		config += fmt.Sprintf("  - {dest: %s.out, contents: '{{range service %q}}{{.Address}}:{{.Port}} {{end}}'}\n",
			c.name, strings.TrimPrefix(c.tag+"."+c.name, "."))
	}

	s.agent = harness.NewAgentHost(t, t.TempDir(), config)
	s.agent.Start(t, harness.Muster, s.us.Client)
	s.client = harness.Must[*sdk.Client](t)(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{s.us.Client}}))
	t.Cleanup(func() { s.client.Close() })
	s.balancer = harness.Must[*balance.Balancer](t)(balance.Open(t.Context(), balance.Config{Client: s.client}))
	t.Cleanup(s.balancer.Close)
	return s
}

func (s *lookupSite) arrange(c situation) {
	s.services = append(s.services, c.name)
	for instance := range strings.SplitSeq(c.instances, ";") {
		if words := strings.Fields(instance); len(words) > 0 {
			s.register(c.name, words[0], words[1:])
		}
	}
	for command := range strings.SplitSeq(strings.ReplaceAll(c.ctl, "$S", c.name), ";") {
		if args := strings.Fields(command); len(args) > 0 {
			harness.MustCtl(s.T, s.us.Client, args...)
		}
	}
	if c.prepare != nil {
		c.prepare(s, c.name)
	}
}

func (s *lookupSite) register(service, letter string, options []string) {
	at, ports, body := s.us, "http:8080", map[string]any{"ttl": "1h"}
	for _, option := range options {
		switch name, value, _ := strings.Cut(option, "="); name {
		case "dc":
			at, s.remote[service+"/"+letter] = s.eu, true
		case "ports":
			ports = value
		case "tag":
			body["tags"] = strings.Split(value, ",")
		case "status":
			body[name] = value
		default:
			body[name] = json.Number(value)
		}
	}

	var endpoints []map[string]any
	for port := range strings.SplitSeq(ports, ",") {
		name, rest, _ := strings.Cut(port, ":")
		number, proto, _ := strings.Cut(rest, "/")
		endpoints = append(endpoints, map[string]any{
			"name": name, "addr": addressOfLetter(letter), "port": json.Number(number), "proto": proto,
		})
	}
	body["endpoints"] = endpoints
	url := at.Client + "/v1/services/" + service + "/instances/" + letter
	harness.MustRequest(s.T, "", "PUT", url, string(harness.Must[[]byte](s.T)(json.Marshal(body))))
}

// addressOfLetter returns 127.0.0.97 for the instance a, 127.0.0.98 for b, and so on.
func addressOfLetter(letter string) string { return fmt.Sprint("127.0.0.", letter[0]) }

var portSuffix = regexp.MustCompile(`:\d+`)

// compareInstances compares addresses with a list in the form of situation.want.
func compareInstances(addresses []string, want string) error {
	var got []string
	for _, address := range addresses {
		ip, _, _ := strings.Cut(address, ":")
		if parsed, err := netip.ParseAddr(ip); err == nil {
			address = string(rune(parsed.As16()[15])) + address[len(ip):]
		}
		got = append(got, strings.TrimSuffix(address, ":8080"))
	}
	slices.Sort(got)
	if strings.Join(got, " ") != want {
		return fmt.Errorf("got %v, want [%s]", got, want)
	}
	return nil
}

func (c situation) hostName() string {
	if c.tag != "" {
		return c.tag + ".tag." + c.name + ".svc.muster.internal"
	}
	return c.name + ".svc.muster.internal"
}

// tagParameter returns the situation's filter as a query parameter that follows separator.
func (c situation) tagParameter(separator string) string {
	if c.tag == "" {
		return ""
	}
	return separator + "tag=" + c.tag
}

func (c situation) query(server string, kind uint16) (*dns.Msg, error) {
	client := dns.Client{Timeout: time.Second}
	r, _, err := client.Exchange(new(dns.Msg).SetQuestion(c.hostName()+".", kind).SetEdns0(4096, false), server)
	if err == nil && r.Rcode != dns.RcodeSuccess {
		err = errors.New(dns.RcodeToString[r.Rcode])
	}
	return r, err
}

func addressRecordsAt(server string) func(situation) ([]string, error) {
	return func(c situation) (found []string, _ error) {
		r, err := c.query(server, dns.TypeA)
		if err != nil {
			return nil, err
		}
		for _, rr := range r.Answer {
			found = append(found, dns.Field(rr, 1))
		}
		return found, nil
	}
}

func srvRecordsAt(server string) func(situation) ([]string, error) {
	return func(c situation) (found []string, _ error) {
		r, err := c.query(server, dns.TypeSRV)
		if err != nil {
			return nil, err
		}
		addresses := map[string]string{}
		for _, rr := range r.Extra {
			if a, ok := rr.(*dns.A); ok {
				addresses[a.Hdr.Name] = a.A.String()
			}
		}
		for _, rr := range r.Answer {
			found = append(found, addresses[dns.Field(rr, 4)]+":"+dns.Field(rr, 3))
		}
		return found, nil
	}
}

func (s *lookupSite) getJSON(url string, into any) error {
	status, text := harness.RequestAs(s.T, "", "GET", url, "")
	if status != http.StatusOK {
		return fmt.Errorf("%d %s", status, text)
	}
	return json.Unmarshal([]byte(text), into)
}

func (s *lookupSite) httpLookupAt(server string) func(situation) ([]string, error) {
	return func(c situation) (found []string, _ error) {
		var answer struct {
			Instances []struct {
				Endpoints []struct {
					Addr string
					Port int
				}
			}
		}
		err := s.getJSON(server+"/v1/services/"+c.name+c.tagParameter("?"), &answer)
		for _, i := range answer.Instances {
			found = append(found, net.JoinHostPort(i.Endpoints[0].Addr, strconv.Itoa(i.Endpoints[0].Port)))
		}
		return found, err
	}
}

func (s *lookupSite) consulLookup(parameters string) func(situation) ([]string, error) {
	return func(c situation) (found []string, _ error) {
		var entries []struct {
			Service struct {
				Address string
				Port    int
			}
		}
		query := "?passing" + parameters + c.tagParameter("&")
		err := s.getJSON(s.agent.Consul+"/v1/health/service/"+c.name+query, &entries)
		for _, e := range entries {
			found = append(found, net.JoinHostPort(e.Service.Address, strconv.Itoa(e.Service.Port)))
		}
		return found, err
	}
}

func (s *lookupSite) readTemplate(c situation) ([]string, error) {
	text, err := os.ReadFile(filepath.Join(s.agent.Dir, c.name+".out"))
	return strings.Fields(string(text)), err
}

func (s *lookupSite) goLookup(c situation) ([]string, error) {
	found, err := balance.Lookup(harness.Within(s.T, harness.WaitTimeout), s.client, c.name+c.tagParameter("?"))
	if errors.Is(err, balance.ErrNoInstance) {
		return nil, nil
	}
	return found, err
}

// A recordingTransport notes where requests go, and sends none.
type recordingTransport struct {
	refusing string // the letters of the instances that refuse connections
	reached  []string
}

func (t *recordingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	for letter := range strings.FieldsSeq(t.refusing) {
		if r.URL.Hostname() == addressOfLetter(letter) {
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
		}
	}
	if !slices.Contains(t.reached, r.URL.Host) {
		t.reached = append(t.reached, r.URL.Host)
	}
	return &http.Response{StatusCode: http.StatusOK, Header: http.Header{}, Body: http.NoBody, Request: r}, nil
}

// balance returns the addresses to which the balancer sends a few hundred requests.
func (s *lookupSite) balance(c situation, refusing string) ([]string, error) {
	base := &recordingTransport{refusing: refusing}
	transport, ctx := s.balancer.Transport(base), harness.Within(s.T, harness.WaitTimeout)
	for range 300 {
		request := harness.Must[*http.Request](s.T)(http.NewRequestWithContext(ctx, "GET", "http://"+c.hostName(), nil))
		response, err := transport.RoundTrip(request)
		if errors.Is(err, balance.ErrNoInstance) {
			continue
		} else if err != nil {
			return nil, err
		}
		response.Body.Close()
	}
	return base.reached, nil
}

// These programs print a JSON object with the addresses of each service in SERVICES.
const (
	pythonLookups = `
import json, os, sys
sys.path.insert(0, os.environ["SDK"] + "/python")
import muster
client = muster.Client()
print(json.dumps({name: client.lookup(name) for name in os.environ["SERVICES"].split()}))`

	nodeLookups = `
const { Client } = await import(process.env.SDK + '/node/muster.mjs')
const client = new Client(), found = {}
for (const name of process.env.SERVICES.split(' ')) found[name] = await client.lookup(name)
console.log(JSON.stringify(found))`
)

// scriptLookup runs a program at the first lookup, for all services.
func (s *lookupSite) scriptLookup(path string, args ...string) func(situation) ([]string, error) {
	run := sync.OnceValues(func() (found map[string][]string, err error) {
		r := harness.RunProgram(s.T, []string{
			"MUSTER=http://" + s.agent.HTTP, "SERVICES=" + strings.Join(s.services, " "),
			"SDK=" + harness.Must[string](s.T)(filepath.Abs("../../../../sdk")),
		}, "", path, args...)
		if r.Code != 0 {
			return nil, errors.New(r.Stderr)
		}
		err = json.Unmarshal([]byte(r.Stdout), &found)
		return found, err
	})
	return func(c situation) ([]string, error) {
		found, err := run()
		return found[c.name], err
	}
}
