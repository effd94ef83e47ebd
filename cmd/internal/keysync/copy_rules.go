package keysync

import (
	"context"
	"errors"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/keyspace"
	stored "github.com/musterhq/muster/internal/protocol/sequence"
	"github.com/musterhq/muster/sdk"
)

// The refusals of a copy or a move. They come before the first write.
var (
	// ErrNoSource means that the source has no keys.
	ErrNoSource = errors.New("the source does not exist")
	// ErrExists means that a key at the destination has another value. Copy.Overwrite overrides it.
	ErrExists = errors.New("the destination exists")
	// ErrProtected means that a key at either place is leased, is locked, is Muster's own or belongs
	// to a queue or a topic, or that a move would lose a key's Consul flags.
	ErrProtected = errors.New("the key is protected")
	// ErrSlashMissing means that only one prefix ends in a slash and the other in a name, that a
	// source such as /app also matches /apple, or that a new key would get the name of a folder.
	// Copy.Literal overrides it.
	ErrSlashMissing = errors.New("a prefix lacks its slash")
)

// Validate checks what does not depend on the cluster.
func (o Copy) Validate() error {
	from, to := Display(o.From), Display(o.To)
	switch fromFolder, toFolder := strings.HasSuffix(o.From, "/"), strings.HasSuffix(o.To, "/"); {
	case o.From == "" || o.To == "":
		return refuse(sdk.ErrInvalid, "the source and the destination must not be empty")
	case !o.Prefix && fromFolder:
		return refuse(sdk.ErrInvalid, "%s is a folder; add --prefix to select its keys", from)
	case o.From == o.To:
		return refuse(sdk.ErrInvalid, "%s is both the source and the destination", from)
	case !o.Prefix:
	case overlap(o.From, o.To) && !overlap(asFolder(o.From), asFolder(o.To)):
		return refuse(sdk.ErrInvalid, "the prefixes %s and %s overlap; end both in a slash to select folders", from, to)
	case overlap(o.From, o.To):
		return refuse(sdk.ErrInvalid, "the prefixes %s and %s overlap; go through a prefix outside both", from, to)
	case o.Literal:
	case fromFolder && endsInName(o.To):
		return refuse(ErrSlashMissing, "%s lacks a slash, so %sx would become %sx", to, from, to)
	case toFolder && endsInName(o.From):
		return refuse(ErrSlashMissing, "%s lacks a slash, so %s/x would become %s/x", from, from, to)
	}
	return nil
}

func asFolder(prefix string) string { return strings.TrimSuffix(prefix, "/") + "/" }

// exists reports whether the caller can see a selected key.
func (k *copier) exists(ctx context.Context, name string, keys selector) bool {
	resp, _ := k.count(ctx, name, keys)
	return resp.GetCount() > 0
}

// missingSource returns ErrNoSource, with what the user may have meant.
func (k *copier) missingSource(ctx context.Context) error {
	text := "the key %s does not exist"
	if k.job.Prefix {
		text = "no key has the prefix %s"
	}
	switch {
	case !k.job.Prefix && k.exists(ctx, k.job.From+"/", prefixRange):
		text += ", but a folder has that name; add --prefix to select its keys"
	case k.job.Move && k.exists(ctx, k.job.To, k.keys):
		text += "; the destination exists, so an earlier move may have finished"
	}
	return refuse(ErrNoSource, text, Display(k.job.From))
}

// checkFoldersAbove refuses a destination inside a queue or a topic, whose other keys the
// comparison does not see.
func (k *copier) checkFoldersAbove(ctx context.Context) error {
	var reads []*pb.RequestOp
	to := k.job.To
	for i, depth := 1, 0; i < len(to) && depth < maxV2Depth; i++ {
		if to[i] != '/' {
			continue
		}
		depth++
		for _, name := range []string{"items/", "keepers/", keyspace.QueuePause, stored.TailName} {
			r := &pb.RangeRequest{Key: []byte(to[:i+1] + name), Limit: 1}
			if strings.HasSuffix(name, "/") {
				_, r.RangeEnd = prefixRange(string(r.Key))
				r.KeysOnly = true
			}
			reads = append(reads, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}})
		}
	}
	return k.checkOwners(ctx, reads)
}

// checkOwners refuses the destination if one of the reads finds a recipe that contains it. A caller
// needs no permission for those keys, so it halves the reads until the cluster accepts them.
func (k *copier) checkOwners(ctx context.Context, reads []*pb.RequestOp) error {
	if len(reads) == 0 {
		return nil
	}
	resp, err := k.txn(ctx, &pb.TxnRequest{Success: reads})
	switch half := len(reads) / 2; {
	case half > 0 && (isDenied(err) || isTooLarge(err) || isStatus(err, rpctypes.ErrGRPCTooManyOps)):
		if err := k.checkOwners(ctx, reads[:half]); err != nil {
			return err
		}
		return k.checkOwners(ctx, reads[half:])
	case err != nil && !isDenied(err):
		return err
	}

	for _, r := range resp.GetResponses() {
		for _, kv := range r.GetResponseRange().GetKvs() {
			if owner := recipeOf(string(kv.Key), kv.Value); owner.contains(k.job.To) {
				return owner.refuse(k.job.To)
			}
		}
	}
	return nil
}

// A recipe is a queue or a topic. The zero value is neither, and contains no key.
type recipe struct{ kind, folder string }

// recipeOf returns the queue or the topic that a key belongs to.
func recipeOf(key string, value []byte) recipe {
	if it, ok := parseItemKey(key); ok {
		return recipe{"queue", it.queue}
	}
	if queue, ok := pausedQueue(key); ok {
		return recipe{"queue", queue}
	}
	if i := strings.LastIndex(key, "/keepers/"); i >= 0 && isConsumerKey(key) {
		return recipe{"queue", key[:i+1]}
	}
	if topic, ok := topicOf(key, value); ok {
		return recipe{"topic", topic}
	}
	return recipe{}
}

func (r recipe) contains(key string) bool { return r.folder != "" && strings.HasPrefix(key, r.folder) }

func (r recipe) refuse(key string) error {
	name := strings.TrimSuffix(r.folder, "/")
	return refuse(ErrProtected, "%s is part of the %s %s", Display(key), r.kind, Display(name))
}

// copyRules decides what a copy does with each key. It must get the keys in order.
type copyRules struct {
	Copy
	source, target *listing

	last         string // the latest key that is to be written
	around       recipe // the latest outermost queue or topic at the destination
	droppedFlags int
}

// oldKey returns the source of a key at the destination.
func (r *copyRules) oldKey(key string) string { return r.From + key[len(r.To):] }

// check returns the refusal for a key at the destination, or nil. The entry e is what the key is to
// get, and existing is what it has. One of them may be nil.
func (r *copyRules) check(key string, e, existing *entry) error {
	if existing != nil && !r.around.contains(key) {
		r.around = recipeOf(key, existing.value)
	}
	if e != nil {
		r.last = key
		if err := r.checkSource(r.oldKey(key), key, e); err != nil {
			return err
		}
	}
	// The keys of a folder are adjacent, so this also finds a key that precedes those of the recipe.
	if r.around.contains(r.last) {
		return r.around.refuse(r.last)
	}
	if e == nil {
		return nil
	}

	if err := checkUnprotected(r.target, key, e.value, existing); err != nil {
		return err
	}
	wanted := *e
	if !isConsulKey(key) {
		wanted.flags = 0
	}
	if existing != nil && !r.Overwrite && !sameContent(&wanted, existing) {
		return refuse(ErrExists, "%s exists and differs from %s", Display(key), Display(r.oldKey(key)))
	}
	return nil
}

func (r *copyRules) checkSource(key, newKey string, e *entry) error {
	if name, ok := siblingOf(r.From, key); ok && endsInName(r.From) && !r.Literal {
		return refuse(ErrSlashMissing, "%s lacks a slash, so it also matches %s", Display(r.From), Display(name))
	}
	if err := checkUnprotected(r.source, key, e.value, e); err != nil {
		return err
	}
	if r.Move && e.flags != 0 && !isConsulKey(newKey) {
		return refuse(ErrProtected, "%s would lose its Consul flags, because %s begins with a slash; "+
			"to drop them, copy the key and then delete it", Display(key), Display(newKey))
	}
	return nil
}

// checkUnprotected checks a key of l that has or gets the given value. Its entry e is nil if it does
// not exist.
func checkUnprotected(l *listing, key string, value []byte, e *entry) error {
	switch owner := recipeOf(key, value); {
	case strings.HasPrefix(key, SystemPrefix):
		return refuse(ErrProtected, "%s is under %s, where Muster keeps its own keys", Display(key), SystemPrefix)
	case owner.contains(key):
		return owner.refuse(key)
	case e != nil && e.leased():
		return refuse(ErrProtected, "%s has a lease, so it belongs to a running program", Display(key))
	case e != nil && e.held:
		return refuse(ErrProtected, "a Consul session holds %s", Display(key))
	case l.expiringDir(key) != "":
		return refuse(ErrProtected, "%s is in the v2 directory %s, which has a TTL",
			Display(key), Display(l.expiringDir(key)))
	}
	return nil
}

func (r *copyRules) warnings() []Warning {
	warnings := []Warning{}
	if r.source.flagsHidden {
		warnings = append(warnings, Warning{Kind: FlagsHidden})
	}
	if r.droppedFlags > 0 {
		warnings = append(warnings, Warning{Kind: FlagsDropped, Count: r.droppedFlags})
	}
	return warnings
}
