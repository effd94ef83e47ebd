package issuer

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"sync"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// questionPrefix starts each question. The questions of cmd/internal/inspect are JSON objects, so
// neither package accepts the other's.
const questionPrefix = "issuer/1 "

const peerRemedy = "give every member https peer URLs, --peer-client-cert-auth and --peer-trusted-ca-file"

// askTimeout bounds the wait for the other members' answers.
const askTimeout = 2 * time.Second

// A question and its answer are sent between members as JSON. Fields may be added but not changed.
type question struct {
	// Generation is the sender's. A member that is behind it catches up immediately.
	Generation uint64 `json:"generation"`
	Keys       bool   `json:"keys,omitempty"` // asks for the private keys instead of a description
	// Issuer, if set, is the subject of a CA. It asks for the manual certificates of other CAs.
	Issuer []byte `json:"issuer,omitempty"`
}

type answer struct {
	Unauthenticated bool     `json:"unauthenticated,omitempty"` // if set, all other fields are empty
	Keys            [][]byte `json:"keys,omitempty"`
	Generation      uint64   `json:"generation,omitempty"` // of the keyring
	ManualFiles     bool     `json:"manual_files,omitempty"`
	ManualClients   []string `json:"manual_clients,omitempty"` // common names
	Problem         string   `json:"problem,omitempty"`

	member membership.Member
	err    error // set if the member did not answer
}

// maxManualClients bounds answer.ManualClients.
const maxManualClients = 1000

// Answer replies to a question from another member's Issuer. It returns false for any other
// question.
func (i *Issuer) Answer(encoded []byte) (reply []byte, mine bool) {
	encoded, mine = bytes.CutPrefix(encoded, []byte(questionPrefix))
	var q question
	if !mine || json.Unmarshal(encoded, &q) != nil {
		return nil, mine
	}
	a := answer{Unauthenticated: true}
	if i.cfg.PeersAuthenticated {
		a = i.answer(q)
	}
	reply, _ = json.Marshal(a) // this type always encodes
	return reply, true
}

func (i *Issuer) answer(q question) (a answer) {
	if q.Keys {
		return answer{Keys: i.heldKeys()}
	}
	if ring := i.ring.Load(); ring != nil {
		a.Generation = ring.Trust().Generation
	}
	if a.Generation < q.Generation || i.isLeader() && len(removedMembers(i.node.View())) > 0 {
		i.poke()
	}
	a.ManualFiles = i.cfg.ManualFiles
	if err := i.Problem(); err != nil {
		a.Problem = err.Error()
	}
	if q.Issuer != nil && i.cfg.Connections != nil {
		a.ManualClients = manualClients(i.cfg.Connections(), q.Issuer)
	}
	return a
}

// manualClients returns the common names of the manually issued certificates whose issuer has
// another subject than the given one.
func manualClients(certs []*x509.Certificate, issuer []byte) (names []string) {
	for _, c := range certs {
		if !enroll.IsEnrolled(c) && !bytes.Equal(c.RawIssuer, issuer) {
			names = append(names, c.Subject.CommonName)
		}
	}
	names = sortedSet(names)
	return names[:min(len(names), maxManualClients)]
}

// askAll puts a question to all members that have started, including this one.
func (i *Issuer) askAll(ctx context.Context, v *machine.View, q question) []*answer {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	q.Generation = generation(v)
	encoded, _ := json.Marshal(q) // this type always encodes
	encoded = append([]byte(questionPrefix), encoded...)
	var answers []*answer
	var wg sync.WaitGroup
	for _, m := range v.Members {
		a := &answer{}
		switch {
		case m.ID == i.node.ID():
			*a = i.answer(q)
		case m.Started():
			wg.Go(func() { a.err = i.ask(ctx, m.ID, encoded, a) })
		default:
			continue
		}
		a.member = m
		answers = append(answers, a)
	}
	wg.Wait()
	return answers
}

func (i *Issuer) ask(ctx context.Context, member uint64, encoded []byte, into *answer) error {
	reply, err := i.node.Query(ctx, member, encoded)
	if err == nil && json.Unmarshal(reply, into) != nil {
		return errors.New("it is still starting") // the decoder's error may quote a key
	}
	return err
}

// fetchKeys returns the keys that the members hold, and the names of those that did not send any.
// The keys are not verified.
func (i *Issuer) fetchKeys(ctx context.Context, v *machine.View) (keys [][]byte, silent []string) {
	for _, a := range i.askAll(ctx, v, question{Keys: true}) {
		if a.err != nil || a.Unauthenticated {
			silent = append(silent, a.member.Name)
		}
		keys = append(keys, a.Keys...)
	}
	return keys, silent
}
