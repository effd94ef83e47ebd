package inspect

import (
	"bytes"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/keyspace"
)

// IsRoutineRecord reports whether key is a record of the registry, a queue or a topic. Programs write
// these in great numbers, so members do not keep their authors.
func IsRoutineRecord(at *mvcc.Moment, key []byte) bool {
	for _, p := range [...]string{keyspace.Registry, keyspace.Hosts, keyspace.Vanished, keyspace.Replicas} {
		if bytes.HasPrefix(key, []byte(p)) {
			return true
		}
	}
	return isItemRecord(key) || isTopicRecord(at, key)
}

func isItemRecord(key []byte) bool {
	if !isItemID(key[bytes.LastIndexAny(key, "/+")+1:]) {
		return false
	}
	for _, folder := range [...]string{"/items/", "/ready/", "/held/", "/dead/"} {
		if bytes.Contains(key, []byte(folder)) {
			return true
		}
	}
	return false
}

// isTopicRecord looks for the topic's tail, because a setting may have a name such as app/log/level.
func isTopicRecord(at *mvcc.Moment, key []byte) bool {
	isTopic := func(name []byte) bool {
		_, ok := lastMessage(at, string(name))
		return ok
	}
	for _, suffix := range [...]string{tailSuffix, "/fence"} {
		if name, ok := bytes.CutSuffix(key, []byte(suffix)); ok && isTopic(name) {
			return true
		}
	}
	for _, folder := range [...]string{"/log/", "/cursors/"} {
		if i := bytes.LastIndex(key, []byte(folder)); i >= 0 && isTopic(key[:i]) {
			return true
		}
	}
	return false
}
