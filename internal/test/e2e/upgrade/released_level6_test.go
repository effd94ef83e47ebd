package upgrade

import (
	"crypto/sha256"
	"fmt"
	"strconv"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/client/queueitem"
	"github.com/musterhq/muster/internal/protocol/cursorvalue"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/sdk"
)

// This file records and opens the samples of topics, queues, locks and links that release 0.10.0
// added to secureArchive.

func (s *secureSite) recordLevel6Samples() {
	s.recordSteering()
	s.recordHeldKey()
	s.recordChecks()
	s.recordTemplates()
	s.recordLateMember()
	s.recordLogOwner()
	s.recordUnfinishedBootstrap()
	s.recordRecoveries()
	s.recordInheritedCertAuth()
}

func (s *secureSite) openLevel6Samples() {
	s.openSteering()
	s.openHeldKey()
	s.openChecks()
	s.openTemplates()
	s.openLateMember()
	s.openLogOwner()
	s.openUnfinishedBootstrap()
	s.openRecoveries()
	s.openInheritedCertAuth()
}

// awaitText waits until a key under the prefix, or its value, contains text.
func (s *secureSite) awaitText(cl *clientv3.Client, prefix, text string) {
	s.Helper()
	harness.Eventually(s.T, prefix+" has "+text, func() bool {
		for _, kv := range harness.Get(s.T, cl, prefix, clientv3.WithPrefix()).Kvs {
			if strings.Contains(string(kv.Key)+string(kv.Value), text) {
				return true
			}
		}
		return false
	})
}

// saveRevision writes the store's revision to a file, for the records that expire.
func (s *secureSite) saveRevision(cl *clientv3.Client, name string) {
	s.write(name, fmt.Sprint(harness.Get(s.T, cl, "any").Header.Revision))
}

// atSavedRevision returns the option to read at the revision that saveRevision has written.
func (s *secureSite) atSavedRevision(name string) clientv3.OpOption {
	return clientv3.WithRev(harness.Must[int64](s.T)(strconv.ParseInt(s.read(name), 10, 64)))
}

// recordSteering kills its member, so that the append commands are replayed from the log.
func (s *secureSite) recordSteering() {
	m := s.plainServer("steered")
	cl := harness.Connect(s.T, plainMember)
	s.recordAppends(cl)

	for _, cursor := range []string{"skipped", "sought", "trimmed", "failed"} {
		s.run(plainCtl + "topic subscribe orders --count=1 --cursor=" + cursor)
	}
	s.run(plainCtl + "topic skip orders skipped 2")
	s.run(plainCtl + "topic seek orders sought 4")
	s.run(plainCtl + "topic subscribe orders --count=1 --cursor=failed")
	s.start("", plainCtl+"topic subscribe orders --cursor=failed -- false").Wait(s.T, harness.WaitTimeout)
	s.run(plainCtl + "topic trim orders --keep=2")

	ids := strings.Fields(s.run(plainCtl + "queue put scan canceled expedited delayed --delay=8000h"))
	s.run(plainCtl + "queue cancel scan " + ids[0])
	s.run(plainCtl + "queue expedite scan " + ids[1])
	s.run(plainCtl + "queue pause scan --by=ann --reason=repair")

	s.write("exit3.sh", "exit 3\n")
	s.start("", plainCtl+"lock report -- sh exit3.sh").Wait(s.T, harness.WaitTimeout)
	m.Kill()
}

// recordAppends leaves four messages in the topic orders, and the fence of a lost request.
func (s *secureSite) recordAppends(cl *clientv3.Client) {
	sequences, prefix := musterpb.NewSequenceClient(cl.ActiveConnection()), []byte("orders/")
	stream, err := sequences.Append(harness.Within(s.T, harness.WaitTimeout))
	if err != nil {
		s.Fatal(err)
	}

	var since *musterpb.SequencePosition
	for _, values := range [][][]byte{nil, {[]byte("a"), []byte("b")}, {[]byte("c"), []byte("d")}} {
		if err := stream.Send(&musterpb.AppendRequest{Prefix: prefix, Values: values, Since: since}); err != nil {
			s.Fatal(err)
		}
		since = harness.Must[*musterpb.AppendResponse](s.T)(stream.Recv()).Position
	}

	digest := sha256.Sum256([]byte("lost"))
	lost := &musterpb.ResolveRequest{Prefix: prefix, Nonce: 1, Since: since, Count: 1, Digest: digest[:]}
	if _, err := sequences.Resolve(harness.Within(s.T, harness.WaitTimeout), lost); err != nil {
		s.Fatal(err)
	}
}

func (s *secureSite) openSteering() {
	m := s.plainServer("steered")
	cl := harness.Connect(s.T, plainMember)
	s.openCursors(cl)
	if n := harness.Get(s.T, cl, "orders/fence").Count; n != 1 {
		s.Error("the topic has no fence")
	}
	s.run(plainCtl+"topic publish orders e", "5")
	s.run(plainCtl+"topic subscribe orders --from=oldest --count=3", "c\nd\ne\n")

	counts := harness.Get(s.T, cl, "scan/"+queueitem.Withdrawn, clientv3.WithPrefix()).Kvs
	if len(counts) != 1 || counts[0].Version != 2 {
		s.Errorf("the count of withdrawn items: got %v, want one key at version 2", counts)
	}
	s.run(plainCtl+"queue stats scan", "ann", "repair")
	s.run(plainCtl+"queue resume scan", "resumed")
	s.run(plainCtl+"queue take scan", "expedited")
	s.run(plainCtl+"queue peek scan --all", `"delayed"`)

	s.run(plainCtl+"explain lock report", "exit code 3")
	s.stop(m)
}

func (s *secureSite) openCursors(cl *clientv3.Client) {
	for cursor, isIntact := range map[string]func(cursorvalue.Value) bool{
		"skipped": func(v cursorvalue.Value) bool { return v.Seq == 2 && v.Floor == 2 && v.At != 0 },
		"sought":  func(v cursorvalue.Value) bool { return v.Seq == 3 && v.Epoch != 0 && v.Sought != 0 },
		"trimmed": func(v cursorvalue.Value) bool { return v.Trimmed == 2 && v.Missed == 1 },
		"failed": func(v cursorvalue.Value) bool {
			return v.Failure.Seq == 3 && v.Failure.Attempts == 1 && v.Failure.Error != ""
		},
	} {
		stored := harness.Get(s.T, cl, "orders/cursors/"+cursor).Kvs[0].Value
		if v, err := cursorvalue.Parse(stored); err != nil || !isIntact(v) {
			s.Errorf("the cursor %s, %q: got %+v, %v", cursor, stored, v, err)
		}
	}
	s.run(plainCtl+"topic subscribe orders --count=1 --cursor=sought", "d\n")
}

// startHeldClusters starts two clusters, and returns a function that stops them.
func (s *secureSite) startHeldClusters() (stop func()) {
	eu := s.server("--name=eu --data-dir=held/eu --listen-client-urls=http://" + sourceMember +
		" --listen-peer-urls=http://127.0.0.1:6380 --initial-advertise-peer-urls=http://127.0.0.1:6380")
	us := s.plainServer("held/us")
	return func() {
		s.stop(us)
		s.stop(eu)
	}
}

// holdsKey reports whether the cursor of an accepting link holds the key /eu/own.
func (s *secureSite) holdsKey() bool {
	client := harness.Must[*sdk.Client](s.T)(sdk.Open(s.Context(), sdk.Config{Endpoints: []string{plainMember}}))
	defer client.Close()

	copies, _, err := linkstate.KeyCopies(s.Context(), client)
	if err != nil || len(copies) != 1 {
		s.Fatalf("the replicas: got %+v, %v", copies, err)
	}
	own, held := harness.Must[sdk.GetResult](s.T)(client.Get(s.Context(), "/eu/own")).KVs[0], copies[0].Held
	return copies[0].Accepting && held.Count == 1 && held.Keys[0] == `"/eu/own"` && held.Covers(own.ModRevision)
}

func (s *secureSite) recordHeldKey() {
	defer s.startHeldClusters()()
	s.run("ctl --endpoints=" + sourceMember + " dc name eu")
	s.run(plainCtl + "dc name us")
	link := s.start("", "link eu --endpoints="+plainMember+" --from="+sourceMember+
		" --keys-only --keys=/config/=/eu/ --accept-source")
	s.copyValue("1")

	s.run(plainCtl + "put /eu/own local")
	harness.Eventually(s.T, "the link holds the key", s.holdsKey)
	s.stop(link)
}

func (s *secureSite) openHeldKey() {
	defer s.startHeldClusters()()
	if !s.holdsKey() {
		s.Errorf("the cursor does not name the held key:\n%s", s.run(plainCtl+"dc list"))
	}

	link := s.startKeyLink()
	s.copyValue("2")
	s.run(plainCtl+"get /eu/own", "local")
	link.Kill()
}
