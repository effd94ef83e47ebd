package consulstate

import (
	"errors"
	"reflect"
	"testing"
	"time"
)

func TestStoredFormIsStable(t *testing.T) {
	session := Session{Name: "n", Node: "A.b", Host: "a-b", TTL: "10s", LockDelay: time.Second, Delete: true, NodeChecks: []string{}}
	const stored = `{"v":1,"name":"n","node":"A.b","host":"a-b","ttl":"10s","delay":1000000000,"delete":true,"node_checks":[]}`
	if got, err := DecodeSession([]byte(stored)); err != nil || !reflect.DeepEqual(got, session) || string(Encode(session)) != stored {
		t.Errorf("decoded %+v, %v; encoded %s", got, err, Encode(session))
	}
	// Package reserve recognizes a record with a holder by the name of this field.
	held, _ := Lock{}.Acquire("id", Session{LockDelay: time.Hour})
	if got := string(Encode(held)); got != `{"v":1,"session":"id","delay":60000000000,"index":1}` {
		t.Errorf("encoded %s", got)
	}
	if got, err := DecodeLock(Encode(held), 7); err != nil || got.For(7).Session != "id" || got.For(8) != (Lock{Create: 8}) {
		t.Errorf("decoded %+v, %v", got, err)
	}
	if _, err := DecodeLock([]byte(`{"v":2,"session":[]}`), 1); !errors.Is(err, ErrNewerFormat) {
		t.Errorf("a later format: %v", err)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte(`{"v":1,"session":"a","index":2,"create":3,"delayed":true,"checks":["b"]}`))
	f.Fuzz(func(t *testing.T, value []byte) {
		if l, err := DecodeLock(value, 1); err == nil && len(Encode(l)) <= MaxSize {
			if again, err := DecodeLock(Encode(l), 2); err != nil || again != l {
				t.Errorf("%+v became %+v, %v", l, again, err)
			}
		}
		if s, err := DecodeSession(value); err == nil && len(Encode(s)) <= MaxSize {
			if again, err := DecodeSession(Encode(s)); err != nil || !reflect.DeepEqual(again, s) {
				t.Errorf("%+v became %+v, %v", s, again, err)
			}
		}
	})
}
