package ctl

import (
	"bytes"
	"context"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// answer is what every reply of the Auth service is.
type answer interface {
	proto.Message
	GetHeader() *pb.ResponseHeader
}

// askAuth makes one request of the Auth service and prints its reply as show has it.
func askAuth[Req any, Resp answer](
	ctx context.Context, v *invocation,
	method func(pb.AuthClient, context.Context, Req, ...grpc.CallOption) (Resp, error), req Req, show func(Resp) result,
) error {
	var none Resp
	p, err := v.printer(show(none))
	if err != nil {
		return err
	}
	resp, err := callAuth(ctx, v, method, req)
	if err != nil {
		return err
	}
	return p.Print(show(resp))
}

func callAuth[Req any, Resp answer](
	ctx context.Context, v *invocation,
	method func(pb.AuthClient, context.Context, Req, ...grpc.CallOption) (Resp, error), req Req,
) (none Resp, _ error) {
	conn, err := v.conn(ctx)
	if err != nil {
		return none, err
	}
	client := pb.NewAuthClient(conn)
	return call(ctx, v, func(ctx context.Context, r Req, opts ...grpc.CallOption) (Resp, error) {
		return method(client, ctx, r, opts...)
	}, req)
}

// authAnswer is a reply with its simple form, and what its fields are beyond the header.
type authAnswer struct {
	answer
	say, more func(*text)
}

func (a authAnswer) simple(t *text) { a.say(t) }

func (a authAnswer) fields(t *text) {
	t.header(a.GetHeader())
	if a.more != nil {
		a.more(t)
	}
}
func (a authAnswer) json(bool) any          { return a.answer }
func (a authAnswer) message() proto.Message { return a.answer }

// tells is for a reply that tells no more than that it is done.
func tells[Resp answer](done string) func(Resp) result {
	return func(r Resp) result { return authAnswer{answer: r, say: func(t *text) { t.printf("%s\n", done) }} }
}

// names is for a reply that lists names, one a line.
func names[Resp answer](field string, list func(Resp) []string) func(Resp) result {
	return func(r Resp) result {
		return authAnswer{r, func(t *text) {
			for _, name := range list(r) {
				t.printf("%s\n", name)
			}
		}, quoted(field, list(r))}
	}
}

func quoted(field string, names []string) func(*text) {
	return func(t *text) {
		t.printf("%q :", field)
		for _, n := range names {
			t.printf(" \"%s\"", n) // as etcdctl does it, without escaping what is in the name
		}
		t.printf("\n")
	}
}

type roleResult struct {
	*pb.AuthRoleGetResponse
	role string
}

func (r roleResult) simple(t *text) {
	t.printf("Role %s\n", r.role)
	for _, side := range []struct {
		title   string
		without authpb.Permission_Type
	}{{"KV Read:", authpb.Permission_WRITE}, {"KV Write:", authpb.Permission_READ}} {
		t.printf("%s\n", side.title)
		for _, p := range r.GetPerm() {
			if p.GetPermType() != side.without {
				t.printf("\t%s\n", shownRange(p.GetKey(), p.GetRangeEnd()))
			}
		}
	}
}

// shownRange has etcdctl's unfinished bracket: scripts look for it.
func shownRange(key, end []byte) string {
	if len(end) == 0 {
		return string(key)
	}
	text := "[" + string(key) + ", <open ended>"
	if !bytes.Equal(end, []byte{0}) {
		text = "[" + string(key) + ", " + string(end) + ")"
	}
	if len(key) > 0 && bytes.Equal(prefixEnd(key), end) {
		text += " (prefix " + string(key) + ")"
	}
	return text
}

func (r roleResult) fields(t *text) {
	t.header(r.GetHeader())
	for _, p := range r.GetPerm() {
		t.printf("\"PermType\" :  %v\n\"Key\" : %q\n\"RangeEnd\" : %q\n", p.GetPermType(), p.GetKey(), p.GetRangeEnd())
	}
}
func (r roleResult) json(bool) any          { return r.AuthRoleGetResponse }
func (r roleResult) message() proto.Message { return r.AuthRoleGetResponse }
