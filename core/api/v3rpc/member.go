package v3rpc

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
)

// member is what the services share: the node they speak for, and who it is.
type member struct {
	node Node
	id   identity

	journal *journal.Journal // nil: none is kept
	carrier carrier
	entry   *admission
}

// executeMessage proposes a request that was decoded as a message tree. It is
// encoded anew rather than passed on as received, so that what was checked is
// what is executed, however oddly the client encoded it.
func (m *member) executeMessage(ctx context.Context, kind machine.Kind, r proto.Message) (any, error) {
	res, err := m.submitMessage(ctx, kind, r)
	if err != nil {
		return nil, err
	}
	return m.id.splice(res.Rev, m.node.Term(), res.Body), nil
}

// submitMessage is submit for a message. Its error is a status.
func (m *member) submitMessage(ctx context.Context, kind machine.Kind, r proto.Message) (machine.Result, error) {
	body, err := proto.Marshal(r)
	if err != nil {
		return machine.Result{}, status.Error(codes.Internal, err.Error())
	}
	res, err := m.submit(ctx, kind, body, access.From(ctx))
	return res, toStatus(err)
}

// execute takes an encoded request through the log and builds the reply from its result.
func (m *member) execute(ctx context.Context, kind machine.Kind, body []byte) (any, error) {
	res, err := m.submit(ctx, kind, body, access.From(ctx))
	if err != nil {
		return nil, toStatus(err)
	}
	return m.id.splice(res.Rev, m.node.Term(), res.Body), nil
}

// executeInto proposes r and decodes what applying it gave into resp, for the
// replies that go through generated code.
func (m *member) executeInto(ctx context.Context, kind machine.Kind, r, resp proto.Message) (*pb.ResponseHeader, error) {
	res, err := m.submitMessage(ctx, kind, r)
	if err != nil {
		return nil, err
	}
	if err := proto.Unmarshal(res.Body, resp); err != nil {
		return nil, status.Errorf(codes.Internal, "muster: reply to %v is unreadable: %v", kind, err)
	}
	return m.id.header(res.Rev, m.node.Term()), nil
}

// submit is the one way by which clients' requests get into the log, so that none is larger there than the
// cluster allows.
func (m *member) submit(ctx context.Context, kind machine.Kind, body []byte, who access.Caller) (machine.Result, error) {
	if err := m.fits(len(body)); err != nil {
		return machine.Result{}, err
	}
	writer := m.carrier.writer(ctx) // now, while the context is in the processor's cache
	if who.User == "" {
		ctx = chargeAddress(ctx, writer)
	}
	res, err := m.node.Propose(ctx, kind, body, who.User, who.Revision)
	if errors.Is(err, node.ErrTooManyRequests) {
		return res, m.entry.refuse(ctx, len(body))
	}
	if err == nil {
		err = res.Err
		if m.journal != nil {
			m.journal.Attribute(res.Rev, m.id.memberID, res.ID, writer)
		}
	}
	return res, err
}

// fits refuses what is larger than a request may be.
func (m *member) fits(size int) error {
	if int64(size) > m.node.View().Settings.MaxRequestBytes {
		return rpctypes.ErrGRPCRequestTooLarge
	}
	return nil
}

// header is that of a reply about now.
func (m *member) header() *pb.ResponseHeader {
	return m.id.header(m.node.View().KV.Rev(), m.node.Term())
}
