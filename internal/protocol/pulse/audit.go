package pulse

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/internal/base/pbwire"
)

const (
	// AuditKey is the metadata key with which a LeaseKeepAlive stream asks for audits. Its values are
	// Version, and then the keys whose revisions the client wants to know.
	AuditKey = "muster-audit"
	// MaxAudited is the number of keys that a client may name.
	MaxAudited = 4
)

// An Audit summarizes a lease's keys, as the member had them after a renewal.
type Audit struct {
	// Revision is the store's revision. It is 0 if the member sent no audit.
	Revision int64
	// Names is the digest of the names of the lease's keys.
	Names Digest
	// Newest is the highest modification revision among the lease's keys.
	Newest int64
	// Named holds the modification revision of each key that the client named. That is 0 for a
	// missing key, and -1 for a key that the user may not read.
	Named [MaxAudited]int64
	// Contents is the digest of the lease's keys with their values.
	Contents Digest
	// Repeats is set if the member also audits the stream's later renewals of the same lease.
	Repeats bool
}

// A Digest identifies a set of keys. The zero value is the empty set. It detects accidents,
// and is no defence against someone who may write the keys.
type Digest uint64

// Add returns the digest of d's set with one more key, or with a key and its value.
func Add[K string | []byte](d Digest, parts ...K) Digest {
	h := uint64(14695981039346656037) // FNV-1a
	for _, part := range parts {
		for i := range len(part) {
			h = (h ^ uint64(part[i])) * 1099511628211
		}
	}
	// Mix the bits, because sums of FNV hashes collide for names that differ only at the end.
	h = (h ^ h>>32) * 0x9e3779b97f4a7c15
	return d + Digest(h^h>>29)
}

// Field numbers of an Audit.
const firstNamed, contentsField, repeatsField = 4, 8, 9

// Append appends a to an encoded LeaseKeepAliveResponse.
func (a *Audit) Append(response []byte) []byte {
	var scratch [11 * (5 + MaxAudited)]byte
	b := pbwire.AppendInt(scratch[:0], 1, a.Revision)
	b = pbwire.AppendInt(b, 2, uint64(a.Names))
	b = pbwire.AppendInt(b, 3, a.Newest)
	for i, rev := range a.Named {
		b = pbwire.AppendInt(b, protowire.Number(firstNamed+i), rev)
	}
	b = pbwire.AppendInt(b, contentsField, uint64(a.Contents))
	return appendExtension(response, pbwire.AppendBool(b, repeatsField, a.Repeats))
}

func decodeAudit(unknown []byte) (a Audit) {
	if !readExtension(unknown, func(num protowire.Number, v uint64) {
		switch {
		case num == 1:
			a.Revision = int64(v)
		case num == 2:
			a.Names = Digest(v)
		case num == 3:
			a.Newest = int64(v)
		case num >= firstNamed && num < firstNamed+MaxAudited:
			a.Named[num-firstNamed] = int64(v)
		case num == contentsField:
			a.Contents = Digest(v)
		case num == repeatsField:
			a.Repeats = v != 0
		}
	}) {
		return Audit{}
	}
	return a
}

type auditKey struct{}

type auditRequest struct {
	into *Audit
	keys []string
}

// WithAudit returns a context for one call of the SDK's KeepAliveOnce, which stores the member's
// audit in into. The keys must be printable ASCII, and there may be at most MaxAudited.
func WithAudit(ctx context.Context, into *Audit, keys ...string) context.Context {
	return context.WithValue(ctx, auditKey{}, auditRequest{into, keys})
}

// AskAudit returns the context for a LeaseKeepAlive stream. It adds metadata if ctx comes from
// [WithAudit].
func AskAudit(ctx context.Context) context.Context {
	q, ok := ctx.Value(auditKey{}).(auditRequest)
	if !ok {
		return ctx
	}
	pairs := append(make([]string, 0, 2+2*MaxAudited), AuditKey, Version)
	for _, key := range q.keys {
		pairs = append(pairs, AuditKey, key)
	}
	return metadata.AppendToOutgoingContext(ctx, pairs...)
}

// Audited reports whether ctx comes from [WithAudit], and returns the keys that it names.
func Audited(ctx context.Context) (keys []string, ok bool) {
	q, ok := ctx.Value(auditKey{}).(auditRequest)
	return q.keys, ok
}

// ReceiveAudit stores the audit of a response where [WithAudit] has asked for it, and returns its
// field Repeats.
func ReceiveAudit(ctx context.Context, r *pb.LeaseKeepAliveResponse) (repeats bool) {
	q, ok := ctx.Value(auditKey{}).(auditRequest)
	if ok {
		*q.into = decodeAudit(r.ProtoReflect().GetUnknown())
	}
	return ok && q.into.Repeats
}
