package ctl

import (
	"context"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/identity/certclock"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/sdk"
)

// An examiner collects the facts for the doctor's rules.
type examiner struct {
	*invocation
	statuses *sdk.Client // can call Status without a quorum
	web      *http.Client
	secure   bool
	cluster  uint64 // the ID of the examined cluster
}

// examine queries the members at their client URLs, and at the command's other endpoints, which may
// be tunnels to them.
func (v *invocation) examine(ctx context.Context) (*doctor.Exam, error) {
	client, list, err := v.localMembers(ctx)
	if err != nil {
		return nil, err
	}
	slices.SortFunc(list.GetMembers(), func(a, b *pb.Member) int { return strings.Compare(a.GetName(), b.GetName()) })
	e := &doctor.Exam{Now: certclock.Now()}
	security, err := v.g.tlsConfig()
	if err != nil {
		return nil, wrapFailure(exitArgs, "", err)
	}
	// Reusing connections keeps both scrapes at the same member behind a load balancer.
	web := &http.Client{Timeout: v.g.commandTimeout, Transport: &http.Transport{TLSClientConfig: security}}
	x := examiner{v, client, web, security != nil, list.GetHeader().GetClusterId()}
	defer x.web.CloseIdleConnections()
	writing, stop := context.WithCancel(ctx)
	var wg, writer sync.WaitGroup
	writer.Go(func() { generateLogWrites(writing, pb.NewLeaseClient(v.client.Conn())) })
	urls := make([]string, len(list.GetMembers())) // where each member itself has answered
	for i, m := range list.GetMembers() {
		p := &doctor.Member{Member: m}
		e.Members = append(e.Members, p)
		wg.Go(func() { urls[i] = x.examineMember(ctx, p) })
		wg.Go(func() { p.Certificates = fetchCertificates(ctx, slices.Concat(m.ClientURLs, m.PeerURLs)) })
	}
	strays, detours := make([]doctor.Stray, len(v.g.endpoints)), make([]doctor.Member, len(v.g.endpoints))
	hasLeader := make([]bool, len(v.g.endpoints))
	for i, endpoint := range v.g.endpoints {
		wg.Go(func() { strays[i], detours[i], hasLeader[i] = x.examineEndpoint(ctx, list, endpoint) })
	}
	wg.Wait()
	stop()
	writer.Wait()
	e.EndpointHasLeader = slices.Contains(hasLeader, true)
	e.Strays = slices.DeleteFunc(strays, func(s doctor.Stray) bool { return s.Endpoint == "" })
	for n, m := range e.Members {
		i := slices.IndexFunc(detours, func(d doctor.Member) bool { return d.Status.GetHeader().GetMemberId() == m.ID })
		if m.Status == nil && i >= 0 {
			d := &detours[i]
			m.Via, m.Status, m.Vitals, m.Ahead, m.Stalled = d.Via, d.Status, d.Vitals, d.Ahead, false
			m.RefusedForMemory = d.RefusedForMemory
			m.Certificates = append(m.Certificates, d.Certificates...)
			if d.Vitals != nil { // a proxy may send a read to any member
				urls[n] = d.Via
			}
		}
	}
	e.Strays = append(e.Strays, x.findTwins(ctx, e, urls, detours)...)
	x.testReads(ctx, e, urls)
	x.askPeers(ctx, e)
	return e, nil
}

// examineEndpoint returns a stray if something is wrong with one of the command's endpoints.
// Otherwise it returns the member that answers there, unless the endpoint is a client URL. It also
// reports whether the endpoint knows of a leader.
func (x examiner) examineEndpoint(
	ctx context.Context, list *pb.MemberListResponse, endpoint string,
) (stray doctor.Stray, m doctor.Member, hasLeader bool) {
	u := withScheme(endpoint, x.secure)
	known := slices.ContainsFunc(list.GetMembers(), func(m *pb.Member) bool { return slices.Contains(m.ClientURLs, u) })
	st, why, err := x.statusAt(ctx, endpoint)
	foreign := err == nil && st.GetHeader().GetClusterId() != x.cluster
	switch {
	case known:
	case foreign:
		stray.Endpoint = endpoint
		stray.Related, _ = x.isRelated(ctx, endpoint, st)
	case err == nil:
		m.Via, m.Status, m.Certificates = endpoint, st, fetchCertificates(ctx, []string{u})
		// A proxy relays Status, but has metrics of its own.
		before, after, ahead, isFull := x.scrapeTwice(ctx, u)
		m.RefusedForMemory = isFull
		if after["etcd_server_id"] != nil {
			m.Vitals, m.Ahead = computeVitals(before, after), ahead
		}
	case !x.g.profileEndpoints: // a profile may still list a former member
		stray = doctor.Stray{Endpoint: endpoint, Error: rootCause(err), Waits: why.waits}
	}
	return stray, m, st.GetLeader() != 0 && !foreign
}

// isRelated reports whether the cluster at endpoint has the lineage of the examined one, or reports two
// clusters in its status st.
func (x examiner) isRelated(ctx context.Context, endpoint string, st *pb.StatusResponse) (related, known bool) {
	if len(doctor.TwoClusters(st)) > 0 {
		return true, true
	}
	conn, err := x.statuses.ConnTo(endpoint)
	if err != nil {
		return false, false
	}

	// The header arrives even if the other cluster refuses the login. An invalid ID is unknown.
	var header metadata.MD
	ctx = metadata.AppendToOutgoingContext(ctx, historyid.Key, historyid.Query)
	_, _ = pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{}, grpc.Header(&header))
	other, _ := historyid.Parse(strings.Join(header[historyid.Key], ""))
	own, _ := historyid.Parse(x.statuses.History())
	return own.Known() && own.Lineage == other.Lineage, own.Known() && other.Known()
}

// statusAt is like status, but gives up after --dial-timeout if the endpoint is unreachable. If a
// reachable endpoint gives no status, it also reports why.
func (x examiner) statusAt(ctx context.Context, endpoint string) (*pb.StatusResponse, absence, error) {
	base, transport := connect.HTTP(endpoint, nil, x.g.dialTimeout)
	_, address, _ := strings.Cut(base, "://")
	if _, _, err := net.SplitHostPort(address); err == nil {
		conn, err := transport.DialContext(ctx, "tcp", address)
		if err != nil {
			return nil, absence{}, err
		}
		_ = conn.Close() // nothing was sent
	}

	// The probes overlap a slow call, so that a frozen member does not cost two timeouts.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	probe := sync.OnceValue(func() absence { return x.probeAbsence(ctx, endpoint) })
	early := time.AfterFunc(time.Second, func() { probe() })
	defer early.Stop()
	st, err := x.localStatus(ctx, x.statuses, endpoint)
	if err != nil {
		return nil, probe(), err
	}
	return st, absence{}, nil
}

// An absence is the reason why an endpoint that accepts connections gives no status.
type absence struct {
	stalled bool
	waits   string // what a starting member is waiting for
}

// probeAbsence asks whether the member at endpoint is frozen or starting. The member has all of
// --command-timeout to answer, because a slow member must not be reported as frozen.
func (x examiner) probeAbsence(ctx context.Context, endpoint string) (why absence) {
	var wg sync.WaitGroup
	wg.Go(func() { why.waits = x.g.startupStatus(ctx, endpoint, max(x.g.commandTimeout, hintTimeout)) })
	why.stalled = isStalled(ctx, x.web, withScheme(endpoint, x.secure))
	wg.Wait()
	return why
}

// examineMember fills in p by querying the member's client URLs. It returns the URL at which the
// member has answered, or "".
func (x examiner) examineMember(ctx context.Context, p *doctor.Member) string {
	p.Error = "the member has not published a client URL"
	for _, u := range p.ClientURLs {
		st, why, err := x.statusAt(ctx, u)
		switch {
		case err != nil:
			p.Error, p.Stalled, p.Waits = rootCause(err), why.stalled, why.waits
		case st.GetHeader().GetClusterId() != x.cluster:
			p.Error, p.Elsewhere, p.OtherCluster = errOtherMember.Error(), st.GetHeader().GetMemberId(), true
			related, known := x.isRelated(ctx, u, st)
			p.Unrelated = known && !related
		case st.GetHeader().GetMemberId() != p.ID:
			p.Error, p.Elsewhere = "a different member responds at this member's client URL", st.GetHeader().GetMemberId()
		default:
			before, after, ahead, isFull := x.scrapeTwice(ctx, u)
			p.RefusedForMemory = isFull
			p.Status, p.Error, p.Stalled, p.Ahead, p.Vitals = st, "", false, ahead, computeVitals(before, after)
			return u
		}
	}
	return ""
}

func (x examiner) scrapeTwice(
	ctx context.Context, endpoint string,
) (before, after metrics, ahead time.Duration, isFull bool) {
	before, ahead, wasFull := x.scrapeMetrics(ctx, x.web, endpoint)
	time.Sleep(scrapeInterval)
	after, _, isFull = x.scrapeMetrics(ctx, x.web, endpoint)
	return before, after, ahead, wasFull || isFull
}

// readTimeout returns how long to wait for a read from the examined cluster. The wait is short if
// no endpoint has a leader, because the read or its login may need one.
func (v *invocation) readTimeout(e *doctor.Exam) time.Duration {
	if e.EndpointHasLeader {
		return max(v.g.commandTimeout, scrapeInterval)
	}
	return scrapeInterval
}

// remoteNote returns a sentence about the members that could not be queried from here, or "".
func remoteNote(e *doctor.Exam) string {
	if !e.IsRemote() {
		return ""
	}
	return "No member answers this machine at its client URL, so those that are not among the endpoints were judged by what the others report. " +
		"Unless you use a tunnel or a proxy, check --advertise-client-urls."
}

func fetchCertificates(ctx context.Context, urls []string) []doctor.Certificate {
	all := make([]doctor.Certificate, len(urls))
	inParallel(urls, func(i int, u string) {
		if leaf, err := fetchCertificate(ctx, 2*time.Second, u); err == nil {
			all[i] = doctor.DescribeCertificate(u, leaf)
		}
	})
	return slices.DeleteFunc(all, func(c doctor.Certificate) bool { return c.URL == "" })
}
