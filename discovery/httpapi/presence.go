package httpapi

import (
	"net/http"
	"strconv"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/protocol/presence"
	"github.com/musterhq/muster/sdk"
)

// holdPresence serves a request that a program keeps open for as long as it runs. The program says
// goodbye by revoking the lease first, which leaves nothing to suspect.
func (a *API) holdPresence(w http.ResponseWriter, q *http.Request) error {
	lease, err := parseLeaseID(q.PathValue("lease"))
	if err != nil {
		return err
	}
	var port uint64
	if s := q.URL.Query().Get("port"); s != "" {
		if port, err = strconv.ParseUint(s, 10, 16); err != nil {
			return httpx.Errorf(http.StatusBadRequest, "port %.20q is invalid: use the connection's local port", s)
		}
	}
	if q.Method == http.MethodHead { // its client closes the connection at once
		return httpx.Errorf(http.StatusBadRequest, "a HEAD request cannot be held: use GET")
	}

	events := httpx.EventStream{W: w}
	err = a.cfg.Hold(a.cfg.Stand(q.Context()), presence.Holder{
		Hello: presence.Hello{Lease: lease, Port: uint16(port), Program: true},
		Send:  events.Idle,
		Wait: func() presence.End {
			<-q.Context().Done()
			return presence.Broken
		},
	})
	if err == nil || events.Started() {
		return nil //nolint:nilerr // the error can only end the stream
	}

	refusal := status.Convert(err)
	switch refusal.Code() {
	case codes.NotFound:
		return leaseEndedError(lease)
	case codes.PermissionDenied:
		return sdk.ErrPermissionDenied
	case codes.Unauthenticated, codes.InvalidArgument: // etcd's code for a missing or outdated user
		return sdk.ErrUnauthenticated
	case codes.Unimplemented:
		httpx.WriteJSON(w, http.StatusNotImplemented, problem{Error: refusal.Message() + ": rely on the lease's TTL"})
	default: // not logged, because every program repeats its request throughout an outage
		httpx.WriteJSON(w, http.StatusServiceUnavailable, problem{Error: refusal.Message()})
	}
	return nil
}
