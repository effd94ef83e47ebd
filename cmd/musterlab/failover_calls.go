package main

import (
	"slices"
	"time"
)

const opWrite, opRead, opLock = "write", "read", "lock"

var operations = []string{opWrite, opRead, opLock}

// A call is one finished call of a client, as package etcdrecipes prints it. In a list of calls,
// those of one client are in order.
type call struct {
	Operation    string
	Key          string // of a write; no two writes have the same
	Member       int    // the survivors come first, and the failed member is last
	Began, Ended time.Time
	Error        string // empty after a success
	Unknown      bool   // the call failed, but may have taken effect
}

// A clientID names the client that makes one kind of call at one member.
type clientID struct {
	operation string
	member    int
}

func (c call) client() clientID { return clientID{c.Operation, c.Member} }

// steadySince reports whether the last calls of each survivor's clients began after since and
// succeeded. It asks for two, because the old leader may have served one as its fault took hold.
func steadySince(calls []call, since time.Time, survivors int) bool {
	const want = 2
	successes, steady := map[clientID]int{}, 0
	for _, c := range slices.Backward(calls) {
		if c.Member >= survivors || successes[c.client()] == want {
			continue
		}
		if c.Error != "" || c.Began.Before(since) {
			return false
		}
		successes[c.client()]++
		if successes[c.client()] == want {
			steady++
		}
		if steady == survivors*len(operations) {
			return true
		}
	}
	return false
}

// wroteSince reports whether a member has acknowledged a write that began after since.
func wroteSince(calls []call, since time.Time, member int) bool {
	for _, c := range slices.Backward(calls) {
		if c.client() == (clientID{opWrite, member}) {
			return c.Error == "" && c.Began.After(since)
		}
	}
	return false
}

// A failoverRound is the record of one fault.
type failoverRound struct {
	survivors int
	failedAt  time.Time
	calls     []call
}

// A roundResult is what the clients lost in one round.
type roundResult struct {
	pauses map[string]time.Duration // the longest at any survivor, by operation

	// These count writes. A refused write failed at a survivor, and certainly had no effect.
	unknownAtSurvivors, unknownAtFailed, refused int
}

// summarize evaluates the calls that ended after the fault. A pause lasts from a client's success
// to its next one, or to the end of its last call.
func (r *failoverRound) summarize() roundResult {
	result := roundResult{pauses: map[string]time.Duration{}}
	succeeded := map[clientID]time.Time{}
	for _, c := range r.calls {
		survived := c.Member < r.survivors
		if last, ok := succeeded[c.client()]; ok && survived && c.Ended.After(r.failedAt) {
			result.pauses[c.Operation] = max(result.pauses[c.Operation], c.Ended.Sub(last))
		}

		switch {
		case c.Error == "":
			succeeded[c.client()] = c.Ended
		case c.Operation != opWrite || !c.Ended.After(r.failedAt):
		case c.Unknown && survived:
			result.unknownAtSurvivors++
		case c.Unknown:
			result.unknownAtFailed++
		case survived:
			result.refused++
		}
	}
	return result
}
