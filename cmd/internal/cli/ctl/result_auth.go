package ctl

import (
	"bytes"
	"context"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// authResponse is implemented by every response of the Auth service.
type authResponse interface {
	proto.Message
	GetHeader() *pb.ResponseHeader
}

// callAuthAndPrint calls a method of the Auth service, converts the response to a result with
// toResult, and prints the result.
func callAuthAndPrint[Req any, Resp authResponse](
	ctx context.Context, v *invocation,
	method func(pb.AuthClient, context.Context, Req, ...grpc.CallOption) (Resp, error), req Req, toResult func(Resp) result,
) error {
	var none Resp
	if err := checkFormat(v.g.format, toResult(none)); err != nil {
		return err
	}
	resp, err := callAuth(ctx, v, method, req)
	if err != nil {
		return err
	}
	return v.print(toResult(resp))
}

func callAuth[Req any, Resp authResponse](
	ctx context.Context, v *invocation,
	method func(pb.AuthClient, context.Context, Req, ...grpc.CallOption) (Resp, error), req Req,
) (Resp, error) {
	return invoke(ctx, v, pb.NewAuthClient, method, req)
}

// An authResult is a response together with two functions that print it. printSimple prints the
// "simple" format, and printFields prints the part of the "fields" format that follows the header.
type authResult struct {
	authResponse
	printSimple, printFields func(*text)
}

func (a authResult) simple(t *text) { a.printSimple(t) }

func (a authResult) fields(t *text) {
	t.header(a.GetHeader())
	if a.printFields != nil {
		a.printFields(t)
	}
}
func (a authResult) json(bool) any { return a.authResponse }

// confirmation returns a function that converts a response to a result. In the "simple" format, the
// result prints only the given message.
func confirmation[Resp authResponse](done string) func(Resp) result {
	return func(r Resp) result {
		return authResult{authResponse: r, printSimple: func(t *text) { t.printf("%s\n", done) }}
	}
}

// nameList returns a function that converts a response to a printable result. The result prints the
// names in the response, one per line.
func nameList[Resp authResponse](field string, list func(Resp) []string) func(Resp) result {
	return func(r Resp) result {
		return authResult{r, func(t *text) {
			printEach(t, "%s\n", list(r))
		}, quotedListField(field, list(r))}
	}
}

func quotedListField(field string, names []string) func(*text) {
	return func(t *text) {
		t.printf("%q :", field)
		for _, n := range names {
			t.printf(" \"%s\"", n) // unescaped, as in etcdctl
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
				t.printf("\t%s\n", formatRange(p.GetKey(), p.GetRangeEnd()))
			}
		}
	}
}

// formatRange formats a key range exactly as etcdctl does, because scripts match that text. In
// particular, it does not close the bracket in "[key, <open ended>".
func formatRange(key, end []byte) string {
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
