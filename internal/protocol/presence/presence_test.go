package presence

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/retry"
)

// A fakeConn opens streams by calling a function.
type fakeConn struct {
	grpc.ClientConnInterface
	open func() (grpc.ClientStream, error)
}

func (c fakeConn) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return c.open()
}

// A briefStream ends after it has received the given number of messages.
type briefStream struct {
	grpc.ClientStream
	messages int
}

func (*briefStream) Context() context.Context { return context.Background() }
func (*briefStream) SendMsg(any) error        { return nil }
func (*briefStream) CloseSend() error         { return nil }

func (s *briefStream) RecvMsg(any) error {
	if s.messages--; s.messages < 0 {
		return io.EOF
	}
	return nil
}

func TestKeepBacksOffOnlyFromRefusals(t *testing.T) {
	const first = 50 * time.Millisecond
	for name, c := range map[string]struct {
		outage   time.Duration // if not 0, each attempt fails after this time
		err      error         // if not nil, each attempt fails with it at once
		messages int
		want     time.Duration // the last pause, which jitter shortens by up to a half
	}{
		"refused":                  {want: time.Minute},
		"accepted, then ended":     {messages: 1, want: first},
		"a relay without a member": {err: status.Error(codes.Unavailable, ""), want: relayRetry},
		"unreachable":              {outage: 5 * time.Second, want: first},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			attempts, ended, pause := 0, time.Now(), time.Duration(0)
			keep(ctx, fakeConn{open: func() (grpc.ClientStream, error) {
				pause = time.Since(ended)
				if attempts++; attempts == 20 {
					cancel()
				}
				retry.Sleep(ctx, c.outage)
				ended = time.Now()
				if c.outage > 0 {
					return nil, context.DeadlineExceeded
				}
				return &briefStream{messages: c.messages}, c.err
			}}, Hello{Lease: 1, Program: true}, func() {})
			if pause < c.want/2 || pause > c.want {
				t.Errorf("%s: paused for %v, want %v to %v", name, pause, c.want/2, c.want)
			}
		})
	}
}

func TestEachHelloExtendsAnAgents(t *testing.T) {
	const agent = "\x00\x00\x00\x00\x00\x00\x00\x07" + "\x01\x02"
	for message, want := range map[string]Hello{
		agent:                      {Lease: 7, Port: 258},
		agent + "\x01":             {Lease: 7, Port: 258, Registrar: true},
		agent + "\x01\x03\x01\x02": {Lease: 7, Port: 258, Registrar: true, Program: true},
		agent + "\x01\x02\x01\x02": {Lease: 7, Port: 258, Program: true},
		agent + "\x01\x05\x01\x02": {Lease: 7, Port: 258, Registrar: true, Relayed: true},
	} {
		if got := string(want.Message().GetValue()); got != message {
			t.Errorf("%+v is sent as %q, want %q", want, got, message)
		}
		for _, later := range []string{"", "\x00later"} {
			if got, err := parseHello([]byte(message + later)); err != nil || got != want {
				t.Errorf("%q: got %+v, %v, want %+v", message+later, got, err, want)
			}
		}
	}

	// Release 0.10.0 sends 0 in place of the first port.
	got, err := parseHello([]byte(agent[:8] + "\x00\x00" + "\x01\x02\x01\x02"))
	if want := (Hello{Lease: 7, Port: 258, Program: true}); err != nil || got != want {
		t.Errorf("without the first port: got %+v, %v, want %+v", got, err, want)
	}
	if _, err := parseHello([]byte(agent[1:])); err == nil {
		t.Error("a short message was accepted")
	}
}
