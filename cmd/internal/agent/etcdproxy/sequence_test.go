package etcdproxy

import (
	"errors"
	"testing"

	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// openAppends opens an SDK's stream through the proxy. The result appends a value of the given size.
func (r *rig) openAppends() func(size int) (last int64, err error) {
	c := must.Get(sdk.Open(r.ctx, sdk.Config{Endpoints: []string{r.addr}}))
	r.Cleanup(func() { c.Close() })
	s := must.Get(musterpb.NewSequenceClient(c.Conn()).Append(r.ctx))
	request := &musterpb.AppendRequest{Prefix: []byte("app/s/")}
	send := func(values ...[]byte) (int64, error) {
		request.Values = values
		_ = s.Send(request) // Recv reports a failure
		reply, err := s.Recv()
		request.Since = reply.GetPosition()
		return request.Since.GetLast(), err
	}
	must.Get(send())
	return func(size int) (int64, error) { return send(make([]byte, size)) }
}

func TestAppendsAreRelayedAndThenNoLongerCharged(t *testing.T) {
	r := newRig(t)
	appendValue := r.openAppends()
	for i, size := range []int{0, 1 << 20, 10} {
		if last, err := appendValue(size); last != int64(i+1) {
			t.Fatalf("value %d: got the number %d, %v", i+1, last, err)
		}
	}
	r.await("the requests are released", func() bool { return r.cfg.Budget.Inbound().Stats().Used == 0 })
}

func TestAnOversizedAppendIsADefiniteRefusal(t *testing.T) {
	r := newRig(t)
	for _, size := range []int{1600 << 10, 3 << 20} { // for the member, and for the proxy
		_, err := r.openAppends()(size)
		if err == nil || errors.Is(err, sdk.ErrUnknownOutcome) || errors.Is(err, sdk.ErrUnavailable) {
			t.Errorf("%d bytes: got %v", size, err)
		}
	}
}

func TestAnAppendThatReachedNoMemberIsReportedAsSuch(t *testing.T) {
	r := newRig(t)
	appendValue := r.openAppends()
	r.cut.Store(true)
	r.dropLink()
	r.await("the proxy has noticed", func() bool { _, err := r.proxy.ping(r.ctx); return err != nil })

	_, err := appendValue(1)
	r.wantError("appending", err, sdk.ErrUnavailable)
}

func TestAClosingProxyEndsAnIdleStreamOfAppends(t *testing.T) {
	r := newRig(t)
	s := must.Get(musterpb.NewSequenceClient(r.through.conn).Append(r.ctx))
	r.wantError("sending", s.Send(&musterpb.AppendRequest{Prefix: []byte("app/s/")}), nil)
	must.Get(s.Recv())

	r.proxy.stop()
	_, err := s.Recv()
	r.wantError("the end", err, errStopping)
}
