package httpapi

import (
	"bytes"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/registry"
)

// maxSearch limits the length of a search text in bytes. No field that is searched is longer.
const maxSearch = 2 * registry.MaxText

// A search selects the services in whose names, hosts, addresses or tags a text occurs.
type search struct {
	snap    *catalog.Snapshot
	text    string // folded; empty selects all services
	workers bool   // instances without endpoints are searched too
	// If the text has the form HOST:PORT, the fields host and port hold its parts.
	host string
	port uint32
	// atIP holds the services that listen on the text's IP address. An IPv6 address has many
	// spellings, so comparing text would miss some.
	atIP map[catalog.ServiceName]bool
	// atHost holds the nodes whose own address matches.
	atHost map[string]bool

	// The method occursIn uses the fields below.
	textBytes, buf []byte
	results        map[string]bool
}

func newSearch(snap *catalog.Snapshot, text string, workers bool) (*search, error) {
	if len(text) > maxSearch || !utf8.ValidString(text) {
		return nil, httpx.Errorf(http.StatusBadRequest, "search is invalid: use at most %d bytes of UTF-8 text", maxSearch)
	}
	s := &search{snap: snap, text: fold(strings.TrimSpace(text)), workers: workers, atIP: map[catalog.ServiceName]bool{}, atHost: map[string]bool{}}
	if s.text == "" {
		return s, nil
	}
	s.textBytes, s.results = []byte(s.text), map[string]bool{}
	for node, h := range snap.Hosts() {
		if s.occursIn(h.Addr) {
			s.atHost[node] = true
		}
	}
	if host, port, err := net.SplitHostPort(s.text); err == nil {
		if n, err := strconv.ParseUint(port, 10, 16); err == nil {
			s.host, s.port = host, uint32(n)
		}
	}
	if ip, err := netip.ParseAddr(s.text); err == nil {
		for ref := range snap.At(ip).All() {
			s.atIP[catalog.ServiceName{NS: ref.NS, Name: ref.Svc}] = true
		}
		for _, node := range snap.HostsAt(ip) {
			s.atHost[node] = true
		}
	}
	return s, nil
}

// fold returns the form in which texts are compared. It converts to upper case first, so that
// letters with two lower-case forms match.
func fold(text string) string { return strings.ToLower(strings.ToUpper(norm.NFC.String(text))) }

// occursIn reports whether the text occurs in a field. It runs for several fields of every
// instance, so it folds ASCII in a reused buffer, and folds any other field only once.
func (s *search) occursIn(field string) bool {
	var upper bool
	for i := range len(field) {
		c := field[i]
		if c >= utf8.RuneSelf {
			found, known := s.results[field]
			if !known {
				found = strings.Contains(fold(field), s.text)
				s.results[field] = found
			}
			return found
		}
		upper = upper || 'A' <= c && c <= 'Z'
	}
	if !upper || len(field) < len(s.text) {
		return strings.Contains(field, s.text)
	}
	s.buf = append(s.buf[:0], field...)
	for i, c := range s.buf {
		if 'A' <= c && c <= 'Z' {
			s.buf[i] += 'a' - 'A'
		}
	}
	return bytes.Contains(s.buf, s.textBytes)
}

func (s *search) matches(v *catalog.ServiceView) bool {
	if s.text == "" {
		return true
	}
	name := v.Name
	// Leave out the default namespace unless the text may name it. Otherwise a text such as "a"
	// would select every service.
	if v.NS != registry.DefaultNamespace || strings.Contains(s.text, ".") {
		name += "." + v.NS
	}
	return s.occursIn(name) || s.occursIn(originalName(v)) || s.atIP[catalog.ServiceName{NS: v.NS, Name: v.Name}] ||
		slices.ContainsFunc(v.Instances, s.matchesInstance) || s.workers && slices.ContainsFunc(v.Workers, s.matchesInstance)
}

func (s *search) matchesInstance(v *catalog.InstanceView) bool {
	in := &v.Instance
	if s.atHost[in.Node] || s.occursIn(in.Node) || s.occursIn(in.Hostname) || s.occursIn(in.Addr) || slices.ContainsFunc(in.Tags, s.occursIn) {
		return true
	}
	for k := range in.Endpoints {
		e := &in.Endpoints[k]
		if s.occursIn(e.Addr) || s.port != 0 && e.Port == s.port && (s.host == "" || strings.EqualFold(e.Addr, s.host)) {
			return true
		}
	}
	for _, addr := range in.TaggedAddrs {
		if s.occursIn(addr) {
			return true
		}
	}
	return false
}
