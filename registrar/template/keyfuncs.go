package template

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/consulstate"
	"github.com/musterhq/muster/sdk"
)

// getKey returns the key that a template's argument names, if it exists.
func (p *pass) getKey(name string) ([]sdk.KV, error) {
	return lookUp(p, name, false, func(key string) ([]sdk.KV, error) {
		if key == "" {
			return nil, nil
		}
		return p.get(span{key: key})
	})
}

func (p *pass) key(name string) (string, error) {
	if name == "" {
		// consul-template returns "", but the usual cause is a variable that is not set.
		return "", errors.New("the key is empty")
	}
	kvs, err := p.getKey(name)
	if err != nil {
		return "", err
	}
	if len(kvs) == 0 {
		return "", unknownError(fmt.Sprintf("key %q does not exist: create it, or use keyOrDefault", name))
	}
	return p.required(name, kvs[0].Value), nil
}

func (p *pass) keyExists(name string) (bool, error) {
	kvs, err := p.getKey(name)
	return len(kvs) > 0, err
}

func (p *pass) keyOrDefault(name, fallback string) (string, error) {
	kvs, err := p.getKey(name)
	if len(kvs) == 0 || len(kvs[0].Value) == 0 {
		return fallback, err
	}
	return string(kvs[0].Value), nil
}

// A pair is an item of the template functions "ls" and "tree". Key is relative to the listed
// prefix.
type pair struct {
	Path, Key, Value         string
	CreateIndex, ModifyIndex int64

	// Templates compare pairs, so these fields must be comparable too.
	pass   *pass
	folder string
}

// side reads the key's record below a prefix of package keyspace. Those records are read only if
// the template uses them, because they may need further permissions.
func (p pair) side(prefix string) (sdk.KV, error) {
	if p.pass == nil { // the result of indexing a map with a missing key
		return sdk.KV{}, nil
	}
	return p.pass.getIn(prefix+p.folder, prefix+p.Path)
}

// String keeps the unexported fields out of the output when a template prints a whole pair.
func (p pair) String() string {
	return fmt.Sprintf("{%s %s %s %d %d}", p.Path, p.Key, p.Value, p.CreateIndex, p.ModifyIndex)
}

// Flags returns the key's Consul flags, which count only if they were written with its value.
func (p pair) Flags() (uint64, error) {
	kv, err := p.side(keyspace.ConsulFlags)
	if err != nil || kv.Key == "" || kv.ModRevision != p.ModifyIndex {
		return 0, err
	}
	return strconv.ParseUint(string(kv.Value), 10, 64)
}

// Session returns the ID of the Consul session that holds the key, or "".
func (p pair) Session() (string, error) {
	l, err := p.lock()
	return l.Session, err
}

// LockIndex returns the number of times that the key was acquired.
func (p pair) LockIndex() (uint64, error) {
	l, err := p.lock()
	return l.Index, err
}

func (p pair) lock() (consulstate.Lock, error) {
	kv, err := p.side(keyspace.ConsulLocks)
	if err != nil || kv.Key == "" {
		return consulstate.Lock{}, err
	}
	l, err := consulstate.DecodeLock(kv.Value, kv.ModRevision)
	if err != nil {
		l = consulstate.Lock{Session: consulstate.UnknownHolder, Create: p.CreateIndex}
	}
	return l.For(p.CreateIndex), nil
}

// lister returns the template function "ls", or "tree" if the parameter "deep" is true. If "safe"
// is true, an empty listing postpones the rendering until a key exists.
func (p *pass) lister(deep, safe bool) func(string) ([]pair, error) {
	return func(name string) ([]pair, error) {
		pairs, err := lookUp(p, name, true, func(folder string) ([]pair, error) { return p.list(folder, deep) })
		if err == nil && safe && len(pairs) == 0 && name != "" {
			err = unknownError(fmt.Sprintf("there are no keys below %q", strings.TrimSuffix(name, "/")+"/"))
		}
		return append([]pair{}, pairs...), err
	}
}

// list returns the keys in a folder. The folder "" is the root of Consul's keys, which are those
// that do not begin with a slash.
func (p *pass) list(folder string, deep bool) (pairs []pair, err error) {
	spans := []span{{key: "\x00", end: "/"}, {key: "0", end: "\x00"}}
	if folder != "" {
		folder = strings.TrimSuffix(folder, "/") + "/"
		spans = []span{{key: folder, prefix: true}}
	}
	for _, s := range spans {
		kvs, err := p.get(s)
		if err != nil {
			return nil, err
		}
		for _, kv := range kvs {
			if name := kv.Key[len(folder):]; !strings.HasSuffix(kv.Key, "/") && (deep || !strings.Contains(name, "/")) {
				pairs = append(pairs, pair{kv.Key, name, string(kv.Value), kv.CreateRevision, kv.ModRevision, p, folder})
			}
		}
	}
	// Muster's own keys alone must not keep "/" from meaning the root of Consul's keys.
	if folder == "/" && !slices.ContainsFunc(pairs, func(p pair) bool { return !strings.HasPrefix(p.Path, keyspace.Root) }) {
		return nil, nil
	}
	return pairs, nil
}

// getIn returns a key from the listing of a prefix, or the zero KV if the key does not exist.
func (p *pass) getIn(prefix, key string) (sdk.KV, error) {
	kvs, err := p.get(span{key: prefix, prefix: true})
	if i, ok := slices.BinarySearchFunc(kvs, key, func(kv sdk.KV, key string) int { return strings.Compare(kv.Key, key) }); ok {
		return kvs[i], err
	}
	return sdk.KV{}, err
}
