package member

import (
	"context"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/ops"
	"github.com/musterhq/muster/recipes/rpc/v3electionpb"
	"github.com/musterhq/muster/recipes/rpc/v3lockpb"
)

var rewrite = flag.Bool("write", false, "write docs/reference/etcd-api.md anew")

const (
	apiPage = "../../docs/reference/etcd-api.md"
	// etcdMetrics are the names that etcd declares, written by make differential-record.
	etcdMetrics = "testdata/etcd-3.7.3-metrics.txt"
)

// compared says which field each difference belongs to that the differential tests allow, "" if to no single one.
// What it is stands in their doc.go.
func compared() map[string]string {
	return map[string]string{
		"text of malformed messages":          "",
		"the size limit is the request's own": "",
		"declared codes":                      "",
		"keys_only leaves out values alone":   "RangeRequest.keys_only",
		"sorted before it is cut":             "RangeRequest.sort_target",
		"a stream is never sorted":            "KV.RangeStream",
		"hash of a negative revision":         "HashKVRequest.revision",
		"hashes from before a compaction":     "HashKVResponse.hash",
	}
}

// apart are the differences in calls, fields and metrics that those tests don't see.
func apart() map[string]string {
	return map[string]string{
		"Cluster.MemberUpdate":   "refuses URLs that no member could dial, as MemberAdd does",
		"Maintenance.Defragment": "answers at once: there is nothing to defragment",
		"Maintenance.Downgrade":  "checks a target as etcd does, but never begins: members of an earlier etcd couldn't read the data. Restore a snapshot there",

		"AuthUserAddRequest.password":                  "an empty one is no password, by which nobody logs in; in etcd who sends an empty one does",
		"AuthUserChangePasswordRequest.hashedPassword": "refused: the member that is asked hashes the password",

		"CompactionRequest.physical":   "the answer comes once the compaction holds, without waiting for memory to be freed",
		"HashResponse.hash":            "equal on all members, but another number than etcd's, which hashes its database file",
		"SnapshotResponse.version":     "3.7.0; the file itself says 3.6.0, the first release that looks there, since none has changed the layout",
		"StatusResponse.dbSize":        "what the state takes, history included: there is no database file",
		"StatusResponse.dbSizeInUse":   "what of that is live",
		"StatusResponse.downgradeInfo": "always says that no downgrade is under way",

		"etcd_disk_backend_commit_duration_seconds":   "tells of each sync of a checkpoint",
		"etcd_disk_backend_snapshot_duration_seconds": "tells of whole checkpoints",
		"etcd_mvcc_db_total_size_in_bytes":            "as StatusResponse.dbSize",
		"etcd_mvcc_db_total_size_in_use_in_bytes":     "as StatusResponse.dbSizeInUse",
	}
}

// absent are the metrics that only etcd has. One that stays at zero here has its reason in core/ops.
func absent() map[string]string {
	const (
		snapshots = "checkpoints that go from member to member aren't counted"
		store     = "keys of v2 are ordinary keys, and counted as these"
	)
	return map[string]string{
		"etcd_debugging_server_alarms":                         "Alarm lists them",
		"etcd_debugging_store_reads_total":                     store,
		"etcd_debugging_store_writes_total":                    store,
		"etcd_network_disconnected_peers_total":                "who is missing from etcd_network_active_peers is disconnected",
		"etcd_network_peer_received_failures_total":            "who sends counts failures, in etcd_network_peer_sent_failures_total",
		"etcd_network_server_stream_failures_total":            "grpc_server_handled_total has how streams ended",
		"etcd_network_snapshot_receive_failures":               snapshots,
		"etcd_network_snapshot_receive_inflights_total":        snapshots,
		"etcd_network_snapshot_receive_success":                snapshots,
		"etcd_network_snapshot_receive_total_duration_seconds": snapshots,
		"etcd_network_snapshot_send_failures":                  snapshots,
		"etcd_network_snapshot_send_inflights_total":           snapshots,
		"etcd_network_snapshot_send_success":                   snapshots,
		"etcd_network_snapshot_send_total_duration_seconds":    snapshots,
	}
}

// TestThePageOfEtcdsAPIIsTrue holds etcd's descriptors, and the metrics that it declares, against a running member, and the
// page against both. `go test ./internal/member -run APIIsTrue -write` writes the page.
func TestThePageOfEtcdsAPIIsTrue(t *testing.T) {
	w, _ := startWhole(t)
	differ, general, uncompared := differences(t)
	calls, fields := described()
	for _, c := range calls {
		if !w.serves(c) {
			t.Errorf("etcd has %s and this program doesn't serve it", c.FullName())
		}
	}

	var page strings.Builder
	page.WriteString(`# etcd's API

Every call, metric and field of etcd 3.7, and where Muster differs. Its flags have [a page of their own](etcd-flags.md).
This page is generated; a test holds it against a running member and against etcd's own descriptors.
` + "`make differential`" + ` gives both programs the same requests and compares the answers.

## Everywhere

`)
	list(&page, general)
	page.WriteString("\nNot compared, because etcd doesn't stand it or time decides:\n\n")
	list(&page, uncompared)
	section(&page, "Calls", names(calls), differ).names(&page)
	section(&page, "Metrics", w.metricNames(differ), differ).names(&page)
	section(&page, "Fields", names(fields), differ).count(&page)
	for name := range differ {
		t.Errorf("etcd has no %s, so nothing can differ", name)
	}

	if *rewrite {
		if err := os.WriteFile(apiPage, []byte(page.String()), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	has, err := os.ReadFile(apiPage)
	if err != nil {
		t.Fatal(err)
	}
	if string(has) != page.String() {
		t.Errorf("docs/reference/etcd-api.md is out of date: run `go test ./internal/member -run APIIsTrue -write`")
	}
}

// differences are by call, field or metric; general ones belong to none. What the differential tests know is read from their doc.go.
func differences(t *testing.T) (differ map[string]string, general, uncompared []string) {
	t.Helper()
	doc, err := os.ReadFile("../test/differential/doc.go")
	if err != nil {
		t.Fatal(err)
	}
	_, told, _ := strings.Cut(string(doc), "# Where Muster answers otherwise, and why")
	told, rest, _ := strings.Cut(told, "// Not compared")
	inOneLine := func(s string) string { return regexp.MustCompile(`\n//\s+`).ReplaceAllString(s, " ") }

	differ, of := apart(), compared()
	for _, m := range regexp.MustCompile(`(?m)^//\t(\S.*?)  +(.*(?:\n//\t  .*)*)`).FindAllStringSubmatch(told, -1) {
		name, why := m[1], inOneLine(m[2])
		switch field, ok := of[name]; {
		case !ok:
			t.Errorf("%q is a difference without a place on the page: give it a line in compared", name)
		case field == "":
			general = append(general, name+": "+why)
		default:
			differ[field] = name + ": " + why
		}
		delete(of, name)
	}
	for name := range of {
		t.Errorf("the differential tests' doc.go doesn't tell of %q", name)
	}
	for _, m := range regexp.MustCompile(`(?m)^//   - (.*(?:\n//     .*)*)[;.]$`).FindAllStringSubmatch(rest, -1) {
		uncompared = append(uncompared, inOneLine(m[1]))
	}
	return differ, general, uncompared
}

// described are the calls that etcd's descriptors have, and the fields of all messages that these take and give.
func described() (calls []protoreflect.MethodDescriptor, fields []protoreflect.FieldDescriptor) {
	seen := map[protoreflect.FullName]bool{}
	var visit func(protoreflect.MessageDescriptor)
	visit = func(m protoreflect.MessageDescriptor) {
		if m == nil || seen[m.FullName()] {
			return
		}
		seen[m.FullName()] = true
		for i := range m.Fields().Len() {
			fields = append(fields, m.Fields().Get(i))
			visit(m.Fields().Get(i).Message())
		}
	}
	for _, file := range []protoreflect.FileDescriptor{
		pb.File_rpc_proto, v3lockpb.File_v3lock_proto, v3electionpb.File_v3election_proto, healthpb.File_grpc_health_v1_health_proto,
	} {
		for i := range file.Services().Len() {
			methods := file.Services().Get(i).Methods()
			for j := range methods.Len() {
				calls = append(calls, methods.Get(j))
				visit(methods.Get(j).Input())
				visit(methods.Get(j).Output())
			}
		}
	}
	return calls, fields
}

// names are those of calls and fields behind what they belong to, such as KV.Range.
func names[D protoreflect.Descriptor](all []D) (names []string) {
	for _, d := range all {
		names = append(names, fmt.Sprintf("%s.%s", d.Parent().Name(), d.Name()))
	}
	return names
}

// serves tells whether a call reaches somebody. One that takes long does: it waits for something to happen.
func (w *whole) serves(call protoreflect.MethodDescriptor) bool {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Context(), time.Second)
	defer cancel()
	s, err := w.client.ActiveConnection().NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true},
		fmt.Sprintf("/%s/%s", call.Parent().FullName(), call.Name()))
	if err != nil {
		w.Fatal(err)
	}
	_, _ = s.SendMsg(new(emptypb.Empty)), s.CloseSend() // what went wrong is received
	return status.Code(s.RecvMsg(new(emptypb.Empty))) != codes.Unimplemented
}

// metricNames are etcd's. Those that aren't declared here, or stay at zero, differ.
func (w *whole) metricNames(differ map[string]string) []string {
	w.Helper()
	recorded, err := os.ReadFile(etcdMetrics)
	if err != nil {
		w.Fatal(err)
	}
	here := map[string]bool{}
	declared := make(chan *prometheus.Desc)
	go func() {
		w.metrics.Describe(declared)
		close(declared)
	}()
	for d := range declared {
		here[regexp.MustCompile(`fqName: "([^"]+)"`).FindStringSubmatch(d.String())[1]] = true
	}
	for name, why := range ops.Inert() {
		differ[name] = "always 0: " + why
	}
	names := strings.Fields(string(recorded))
	for _, name := range names {
		why, missing := absent()[name]
		if missing == here[name] {
			w.Errorf("%s: declared here: %t, with a reason why not: %t", name, here[name], missing)
		}
		if missing {
			differ[name] = "missing: " + why
		}
	}
	return names
}

func list(page *strings.Builder, items []string) {
	for _, item := range items {
		fmt.Fprintf(page, "- %s\n", item)
	}
}

// section tells what differs among all, which it takes out of differ, and returns the rest by what it belongs to.
func section(page *strings.Builder, title string, all []string, differ map[string]string) (same groups) {
	fmt.Fprintf(page, "\n## %s\n\n| otherwise than in etcd | |\n|---|---|\n", title)
	for _, name := range all {
		owner, own, ok := strings.Cut(name, ".")
		if !ok {
			owner, own = regexp.MustCompile(`^(etcd_)?[a-z]+`).FindString(name), name // a metric
		}
		if why, ok := differ[name]; ok {
			fmt.Fprintf(page, "| `%s` | %s |\n", name, why)
			delete(differ, name)
		} else {
			same.add(owner, own)
		}
	}
	return same
}

// groups keep the order in which they began.
type groups struct {
	order []string
	of    map[string][]string
}

func (g *groups) add(to, name string) {
	if g.of == nil {
		g.of = map[string][]string{}
	}
	if g.of[to] == nil {
		g.order = append(g.order, to)
	}
	g.of[to] = append(g.of[to], name)
}

func (g groups) names(page *strings.Builder) {
	page.WriteString("\n| as in etcd | |\n|---|---|\n")
	for _, owner := range g.order {
		for names := range slices.Chunk(g.of[owner], 4) {
			fmt.Fprintf(page, "| %s | `%s` |\n", owner, strings.Join(names, "`, `"))
			owner = ""
		}
	}
}

// count is for what would be too long.
func (g groups) count(page *strings.Builder) {
	n := 0
	for _, fields := range g.of {
		n += len(fields)
	}
	fmt.Fprintf(page, "\nThe other %d fields are as in etcd.\n", n)
}
