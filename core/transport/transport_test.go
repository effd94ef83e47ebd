package transport

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/internal/testutil/must"

	"github.com/musterhq/muster/internal/testutil/poll"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// inbox is a Handler that passes everything it receives to the test.
type inbox struct {
	frames   chan []byte
	lost     chan uint64
	snapshot func(header []byte, body io.Reader) error
	expelled chan uint64
	sought   chan []string
	arriving atomic.Int64
	gone     atomic.Uint64
	members  sync.Map // ID -> MemberStatus
	strict   bool     // if false, every sender is a member
}

func newInbox() *inbox {
	return &inbox{frames: make(chan []byte, 1024), lost: make(chan uint64, 1024), expelled: make(chan uint64, 1024), sought: make(chan []string, 1024)}
}

func (i *inbox) Receive(_ uint64, f []byte) { i.frames <- f }
func (i *inbox) ReportActive(uint64)        { i.arriving.Add(1) }
func (i *inbox) Unreachable(id uint64) {
	select {
	case i.lost <- id:
	default:
	}
}

func (i *inbox) Gone(id uint64) { i.gone.Store(id) }

func (i *inbox) MemberStatus(id uint64) MemberStatus {
	if !i.strict {
		return Current
	}
	if s, ok := i.members.Load(id); ok {
		return s.(MemberStatus)
	}
	return Unknown
}
func (i *inbox) ReportRemoved(by uint64)                            { i.expelled <- by }
func (i *inbox) HandleForeignPeer(_ context.Context, urls []string) { i.sought <- urls }
func (i *inbox) Info() ([]byte, error)                              { return []byte("who is who"), nil }

func (i *inbox) Admit(_ context.Context, urls []string, request []byte) []byte {
	return fmt.Appendf(nil, "%s at %s", request, urls)
}

func (i *inbox) ReceiveSnapshot(_ context.Context, _ uint64, h []byte, body io.Reader) error {
	return i.snapshot(h, body)
}

func (i *inbox) want(t *testing.T, want string) {
	t.Helper()
	select {
	case f := <-i.frames:
		if string(f) != want {
			t.Fatalf("got frame %q, want %q", f, want)
		}
	case <-time.After(10 * time.Second):
		t.Fatalf("no frame arrived, want %q", want)
	}
}

func (i *inbox) wantExpelled(t *testing.T, by uint64) {
	t.Helper()
	select {
	case got := <-i.expelled:
		if got != by {
			t.Errorf("removal reported by %x, want %x", got, by)
		}
	case <-time.After(10 * time.Second):
		t.Fatal("the removed member was never notified")
	}
}

// --max-request-bytes may be 64 MiB, and replication adds overhead.
func TestTheLargestRequestFitsAFrame(t *testing.T) {
	header := binary.BigEndian.AppendUint32(nil, 64<<20+512<<10)
	_, err := readFrame(bufio.NewReader(bytes.NewReader(append(header, 0, 0, 0, 0))), nil)
	if !errors.Is(err, io.EOF) {
		t.Errorf("got %v, want only its contents to be missing", err)
	}
}

func TestJoinRequestSizeIsLimited(t *testing.T) {
	lis := listen(t, "127.0.0.1:0")
	open(t, 2, 7, newInbox(), lis)
	if _, err := RequestJoin(t.Context(), urlOf(lis), nil, make([]byte, maxJoinRequestSize), nil); err != nil {
		t.Errorf("%d bytes: %v", maxJoinRequestSize, err)
	}
	if _, err := RequestJoin(t.Context(), urlOf(lis), nil, make([]byte, maxJoinRequestSize+1), nil); err == nil {
		t.Errorf("a request of %d bytes was accepted", maxJoinRequestSize+1)
	}
}

func TestLargeFrameReportsProgress(t *testing.T) {
	l, m := listen(t, "127.0.0.1:0"), listen(t, "127.0.0.1:0")
	hears := newInbox()
	open(t, 2, 7, hears, m)
	tr := open(t, 1, 7, newInbox(), l)
	tr.SetPeers(map[uint64][]string{2: {urlOf(m)}})
	large := strings.Repeat("x", 4<<20+1)
	sendUntilUp(t, tr, 2, large)
	hears.want(t, large)
	if got := hears.arriving.Load(); got != 4 {
		t.Errorf("progress reported %d times, want 4: after each MiB but the last byte", got)
	}
}

func TestLargeFrameMayExceedWriteTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, other := net.Pipe()
		go func() {
			for range 8 {
				time.Sleep(writeTimeout - time.Second)
				_, _ = io.CopyN(io.Discard, other, 1<<20)
			}
		}()
		if _, err := (steadyWriter{conn}).Write(make([]byte, 8<<20)); err != nil {
			t.Errorf("a MiB every four seconds: %v", err)
		}
		began := time.Now()
		if _, err := (steadyWriter{conn}).Write([]byte("x")); !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(began) != writeTimeout {
			t.Errorf("proposals are no longer accepted: %v after %v", err, time.Since(began))
		}
	})
}

func listen(t *testing.T, addr string) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func open(t *testing.T, self, cluster uint64, h Handler, l net.Listener) *Transport {
	t.Helper()
	tr := Open(Config{Listeners: []net.Listener{l}, Self: self, ClusterID: cluster, Handler: h})
	t.Cleanup(tr.Close)
	return tr
}

func urlOf(l net.Listener) string { return "http://" + l.Addr().String() }

func eventually(t *testing.T, is func() bool) {
	t.Helper()
	must.Do(t, poll.Every(10*time.Second, time.Millisecond, func() error {
		if !is() {
			return errors.New("the condition was not met within 10 s")
		}
		return nil
	}))
}

// sendUntilUp sends the frame f, and retries until the stream to the peer is connected.
func sendUntilUp(t *testing.T, tr *Transport, to uint64, f string) {
	t.Helper()
	deadline := time.Now().Add(10 * time.Second)
	for !tr.Send(to, []byte(f)) {
		if time.Now().After(deadline) {
			t.Fatalf("peer %x never came up", to)
		}
		time.Sleep(time.Millisecond)
	}
}

func TestAPeerIsGoneOnlyOnceItsStreamHasClosedAndADialHasFailed(t *testing.T) {
	la, lb, closed := listen(t, "127.0.0.1:0"), listen(t, "127.0.0.1:0"), listen(t, "127.0.0.1:0")
	closed.Close()
	hears := newInbox()
	a, b := open(t, 1, 7, hears, la), open(t, 2, 7, newInbox(), lb)
	b.SetPeers(map[uint64][]string{1: {urlOf(la)}})
	sendUntilUp(t, b, 1, "alive")
	hears.want(t, "alive")

	a.SetPeers(map[uint64][]string{2: {urlOf(closed)}})
	<-hears.lost
	<-hears.lost
	if id := hears.gone.Load(); id != 0 {
		t.Fatalf("peer %d is gone although its stream is open", id)
	}

	b.Close()
	eventually(t, func() bool { return hears.gone.Load() == 2 })
}

func TestFramesArriveInOrderAndAgainAfterTheOtherSideRestarts(t *testing.T) {
	la, lb := listen(t, "127.0.0.1:0"), listen(t, "127.0.0.1:0")
	a := open(t, 1, 7, newInbox(), la)
	hb := newInbox()
	b := open(t, 2, 7, hb, lb)
	a.SetPeers(map[uint64][]string{1: {urlOf(la)}, 2: {urlOf(lb)}})
	sendUntilUp(t, a, 2, "f0")
	for i := 1; i < 100; i++ {
		if !a.Send(2, fmt.Appendf(nil, "f%d", i)) {
			t.Fatal("send refused while connected")
		}
	}
	for i := range 100 {
		hb.want(t, fmt.Sprintf("f%d", i))
	}
	b.Close()
	lb = listen(t, lb.Addr().String())
	hb = newInbox()
	open(t, 2, 7, hb, lb)
	deadline := time.Now().Add(10 * time.Second)
	for { // frames sent before the break is detected may be lost
		a.Send(2, []byte("back"))
		select {
		case f := <-hb.frames:
			if string(f) != "back" {
				t.Fatalf("got %q", f)
			}
			return
		case <-time.After(20 * time.Millisecond):
		}
		if time.Now().After(deadline) {
			t.Fatal("the stream did not come back")
		}
	}
}

// When a peer connects to this member, the peer is evidently reachable again. The member must
// redial immediately, because messages would be lost while it waited for the backoff to end.
func TestIncomingHelloTriggersRedial(t *testing.T) {
	la, lb := listen(t, "127.0.0.1:0"), listen(t, "127.0.0.1:0")
	var away atomic.Bool
	away.Store(true)
	a := Open(Config{Listeners: []net.Listener{la}, Self: 1, ClusterID: 7, Handler: newInbox(), retry: time.Hour, Dial: func(ctx context.Context, url string) (net.Conn, error) {
		if away.Load() {
			return nil, errors.New("connection refused")
		}
		return DialURL(ctx, url)
	}})
	t.Cleanup(a.Close)
	ha := a.cfg.Handler.(*inbox)
	a.SetPeers(map[uint64][]string{1: {urlOf(la)}, 2: {urlOf(lb)}})
	<-ha.lost // the first dial failed, so the transport is backing off
	away.Store(false)
	hb := newInbox()
	b := open(t, 2, 7, hb, lb)
	b.SetPeers(map[uint64][]string{1: {urlOf(la)}, 2: {urlOf(lb)}})
	sendUntilUp(t, a, 2, "there you are")
	hb.want(t, "there you are")
}

func TestForeignClusterWrongReceiverAndNonMemberAreRefusedByName(t *testing.T) {
	lb := listen(t, "127.0.0.1:0")
	hb := newInbox()
	hb.strict = true
	hb.members.Store(uint64(1), Current)
	open(t, 2, 7, hb, lb)
	la := listen(t, "127.0.0.1:0")
	a := open(t, 1, 7, newInbox(), la)
	for _, c := range []struct {
		h    hello
		want string
	}{
		{hello{streamConn, 8, 1, 2, nil}, "cluster id mismatch"},
		{hello{streamConn, 7, 1, 3, nil}, "this is member 2, not 3"},
		{hello{streamConn, 7, 5, 2, nil}, "member 5 does not belong to this cluster"},
		{hello{9, 7, 1, 2, nil}, "unknown connection kind"},
	} {
		_, err := a.dialOne(t.Context(), urlOf(lb), c.h)
		if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("hello %+v: got %v, want refusal with %q", c.h, err, c.want)
		}
	}
}

func TestGarbageOnThePeerPortIsDroppedAndOthersGoOn(t *testing.T) {
	lb := listen(t, "127.0.0.1:0")
	hb := newInbox()
	open(t, 2, 7, hb, lb)
	for _, junk := range []string{"GET / HTTP/1.1\r\nHost: x\r\n\r\n" + strings.Repeat("x", 100), magic + "\x63" + strings.Repeat("\x00", 60), strings.Repeat("\xff", 4096)} {
		c, err := net.Dial("tcp", lb.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		_, _ = c.Write([]byte(junk))
		_ = c.SetReadDeadline(time.Now().Add(10 * time.Second))
		if b, err := io.ReadAll(c); len(b) > 0 && err == nil && status(b[0]) == statusOK {
			t.Errorf("junk %.20q was accepted", junk)
		}
		c.Close()
	}
	la := listen(t, "127.0.0.1:0")
	a := open(t, 1, 7, newInbox(), la)
	a.SetPeers(map[uint64][]string{2: {urlOf(lb)}})
	sendUntilUp(t, a, 2, "still here")
	hb.want(t, "still here")
}

func TestClientOnPeerPortGetsExplanation(t *testing.T) {
	for name, tokens := range map[string]Tokens{"without a token": nil, "with one": {[]byte("secret")}} {
		lis := listen(t, "127.0.0.1:0")
		t.Cleanup(Open(Config{Listeners: []net.Listener{lis}, Self: 2, ClusterID: 7, Handler: newInbox(), Tokens: tokens}).Close)
		for _, request := range []string{"GET /health HTTP/1.1\r\nHost: x\r\n\r\n", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + strings.Repeat("\x00", 40)} {
			c, err := net.Dial("tcp", lis.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			_, _ = c.Write([]byte(request))
			_ = c.(*net.TCPConn).CloseWrite()
			_ = c.SetReadDeadline(time.Now().Add(10 * time.Second))
			answer, err := io.ReadAll(c)
			if err != nil || !strings.HasPrefix(string(answer), "HTTP/1.1 421 ") || !strings.Contains(string(answer), "--listen-client-urls") {
				t.Errorf("%s: %.10q is answered with %q, %v", name, request, answer, err)
			}
			c.Close()
		}
	}
}

func TestSentAndReceivedByteCountsMatch(t *testing.T) {
	lb := listen(t, "127.0.0.1:0")
	hb := newInbox()
	hb.snapshot = func(_ []byte, body io.Reader) error { _, err := io.Copy(io.Discard, body); return err }
	received, sent, lost := make(chan int, 1000), make(chan int, 1000), make(chan uint64, 1000)
	b := Open(Config{Listeners: []net.Listener{lb}, Self: 2, ClusterID: 7, Handler: hb, Metrics: Metrics{Received: func(from uint64, n int) { received <- n * int(from) }}})
	t.Cleanup(b.Close)
	a := Open(Config{Self: 1, ClusterID: 7, Handler: newInbox(), Metrics: Metrics{
		Sent: func(to uint64, n int) { sent <- n * int(to-1) }, Lost: func(to uint64) { lost <- to },
	}})
	t.Cleanup(a.Close)
	a.SetPeers(map[uint64][]string{2: {urlOf(lb)}})
	sendUntilUp(t, a, 2, "one")
	hb.want(t, "one")
	err := a.SendSnapshot(t.Context(), 2, []byte("header"), func(w io.Writer) error { _, err := w.Write(make([]byte, 700_000)); return err })
	if err != nil {
		t.Fatal(err)
	}
	want := frameHeader + len("one") + frameHeader + len("header") + 700_000 + 3*frameHeader + frameHeader
	for what, counted := range map[string]chan int{"sent": sent, "received": received} {
		for got := 0; got < want; {
			if got += <-counted; got > want {
				t.Fatalf("%s %d bytes, want %d", what, got, want)
			}
		}
	}
	for len(lost) > 0 {
		<-lost // drain losses from before the stream was up
	}
	if a.Send(3, []byte("x")) || <-lost != 3 {
		t.Error("a message for an unknown peer was not counted as lost")
	}
}

func TestSnapshotArrivesWholeOrNotAtAll(t *testing.T) {
	lb := listen(t, "127.0.0.1:0")
	hb := newInbox()
	open(t, 2, 7, hb, lb)
	a := open(t, 1, 7, newInbox(), listen(t, "127.0.0.1:0"))
	a.SetPeers(map[uint64][]string{2: {urlOf(lb)}})
	want := bytes.Repeat([]byte("checkpoint "), 100_000)

	var got []byte
	hb.snapshot = func(h []byte, body io.Reader) error {
		if string(h) != "header" {
			return fmt.Errorf("header %q", h)
		}
		b, err := io.ReadAll(body)
		got = b
		return err
	}
	err := a.SendSnapshot(t.Context(), 2, []byte("header"), func(w io.Writer) error { _, err := w.Write(want); return err })
	if err != nil || !bytes.Equal(got, want) {
		t.Fatalf("err %v, got %d bytes, want %d", err, len(got), len(want))
	}

	cut := errors.New("view went away")
	readErr := make(chan error, 1)
	hb.snapshot = func(_ []byte, body io.Reader) error {
		_, err := io.Copy(io.Discard, body)
		readErr <- err
		return err
	}
	err = a.SendSnapshot(t.Context(), 2, []byte("header"), func(w io.Writer) error { _, _ = w.Write(want); return cut })
	if !errors.Is(err, cut) {
		t.Fatalf("got %v, want the sender's own error", err)
	}
	if err := <-readErr; err == nil {
		t.Fatal("the receiver accepted a partial checkpoint")
	}

	hb.snapshot = func(_ []byte, body io.Reader) error {
		_, _ = io.Copy(io.Discard, body)
		return errors.New("disk full")
	}
	err = a.SendSnapshot(t.Context(), 2, nil, func(w io.Writer) error { _, err := w.Write(want); return err })
	if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "disk full") {
		t.Fatalf("got %v, want the receiver's reason", err)
	}
}

func TestSendNeverBlocksAndItsQueueIsBounded(t *testing.T) {
	l := listen(t, "127.0.0.1:0") // accepts the hello, then never reads
	go func() {
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		if _, err := readHello(c); err == nil {
			_ = writeStatus(c, statusOK, "")
		}
		<-t.Context().Done()
	}()
	t.Cleanup(func() { l.Close() })
	a := Open(Config{Self: 1, ClusterID: 7, Handler: newInbox(), QueueBytes: 1 << 20})
	t.Cleanup(a.Close)
	a.SetPeers(map[uint64][]string{2: {urlOf(l)}})
	sendUntilUp(t, a, 2, "x")
	frame := make([]byte, 256<<10)
	for i := range 10_000 {
		if !a.Send(2, frame) {
			if i < 3 { // the earlier frame "x" may still take up space in the queue
				t.Fatalf("queue refused frame %d, before its bound", i)
			}
			return
		}
	}
	t.Fatal("10,000 frames of 256 KiB went into a queue of 1 MiB")
}

func TestRemovedPeerGetsQueuedFramesAndIsThenRejected(t *testing.T) {
	la, lb := listen(t, "127.0.0.1:0"), listen(t, "127.0.0.1:0")
	ha, hb := newInbox(), newInbox()
	ha.strict = true
	ha.members.Store(uint64(2), Current)
	a, b := open(t, 1, 7, ha, la), open(t, 2, 7, hb, lb)
	a.SetPeers(map[uint64][]string{1: {urlOf(la)}, 2: {urlOf(lb)}})
	b.SetPeers(map[uint64][]string{1: {urlOf(la)}, 2: {urlOf(lb)}})
	sendUntilUp(t, b, 1, "hello")
	ha.want(t, "hello")
	sendUntilUp(t, a, 2, "first")
	for i := range 100 {
		if !a.Send(2, fmt.Appendf(nil, "f%d", i)) {
			t.Fatal("send refused while connected")
		}
	}
	ha.members.Store(uint64(2), Removed)
	a.SetPeers(map[uint64][]string{1: {urlOf(la)}})
	hb.want(t, "first")
	for i := range 100 {
		hb.want(t, fmt.Sprintf("f%d", i))
	}
	hb.wantExpelled(t, 1)
	if a.Send(2, []byte("x")) {
		t.Error("a frame for a removed peer was accepted")
	}
}

// remover is a Handler that removes a member just after accepting that member's hello.
type remover struct {
	*inbox
	once   sync.Once
	remove func()
}

func (r *remover) MemberStatus(id uint64) MemberStatus {
	before := r.inbox.MemberStatus(id)
	r.once.Do(r.remove)
	return before
}

func TestAPeerThatIsRemovedWhileItConnectsIsToldSo(t *testing.T) {
	la, lb := listen(t, "127.0.0.1:0"), listen(t, "127.0.0.1:0")
	ha, hb := newInbox(), &remover{inbox: newInbox()}
	hb.strict = true
	hb.members.Store(uint64(1), Current)
	removed := make(chan *Transport, 1)
	hb.remove = func() {
		hb.members.Store(uint64(1), Removed)
		(<-removed).SetPeers(map[uint64][]string{2: {urlOf(lb)}})
	}
	removed <- open(t, 2, 7, hb, lb)
	a := open(t, 1, 7, ha, la)
	a.SetPeers(map[uint64][]string{1: {urlOf(la)}, 2: {urlOf(lb)}})
	ha.wantExpelled(t, 2)
}

func TestFetchInfoNeedsNoMembership(t *testing.T) {
	l := listen(t, "127.0.0.1:0")
	open(t, 2, 7, newInbox(), l)
	got, err := FetchInfo(t.Context(), urlOf(l), nil)
	if err != nil || string(got) != "who is who" {
		t.Fatalf("got %q, %v", got, err)
	}
}

func TestStartingMemberRejectsConnectionsPromptly(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	stop := RejectConns([]net.Listener{l})
	if b, err := FetchInfo(t.Context(), "http://"+l.Addr().String(), nil); err == nil || errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("got %q, %v, want a closed connection", b, err)
	}
	stop()
	accepted := make(chan error, 1)
	go func() {
		c, err := l.Accept()
		if err == nil {
			err = c.Close()
		}
		accepted <- err
	}()
	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := <-accepted; err != nil {
		t.Fatalf("the listener is unusable afterwards: %v", err)
	}
}
