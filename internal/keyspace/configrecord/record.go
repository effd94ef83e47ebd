// Package configrecord defines the records of a staged rollout of one key, and the rule by which a
// reader selects its value. It does no I/O. docs/reference/config-protocol.md describes the
// protocol, and package rollout runs it.
package configrecord

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unicode"
)

// The prefixes of the records. They are outside /muster/, which every viewer may read. The key
// follows the prefix unchanged, so that a role can cover the records of a prefix of keys.
const (
	Root    = "_muster/config/"
	Offers  = Root + "next/"
	Reports = Root + "readers/"
)

const (
	// Version is the format of offers and reports.
	Version = 1
	// MaxValue is the size in bytes of the largest value that can be offered. Every reader fetches
	// the offer at every step.
	MaxValue = 256 << 10

	maxText = 500 // characters

	// separator ends the key in a report's name. With a slash, the reports of "app" would be
	// readable by a role for "app/".
	separator = "#"
)

// CheckKey returns an error if key cannot have rollouts.
func CheckKey(key string) error {
	if key == "" || strings.Contains(key, separator) || strings.HasPrefix(key, Root) {
		return fmt.Errorf("the key of a setting must not be empty, contain %q or begin with %s: %q",
			separator, Root, key)
	}
	return nil
}

// OfferKey returns the name of key's offer.
func OfferKey(key string) string { return Offers + key }

// ReportPrefix returns the prefix of key's reports. Each reader appends a random ID.
func ReportPrefix(key string) string { return Reports + key + separator }

// KeyOf returns the key to which the named offer or report belongs.
func KeyOf(record string) (key string, ok bool) {
	if rest, isReport := strings.CutPrefix(record, Reports); isReport {
		key, _, ok = strings.Cut(rest, separator)
	} else {
		key, ok = strings.CutPrefix(record, Offers)
	}
	return key, ok && CheckKey(key) == nil
}

// An Offer is a proposed value and the progress of its rollout.
type Offer struct {
	// ID and Step are the create revision and the mod revision of the record.
	ID   int64 `json:"-"`
	Step int64 `json:"-"`

	Version int    `json:"v"`
	Value   []byte `json:"value"`
	// Cluster and Base are the cluster ID and the key's mod revision for which the offer is valid.
	Cluster uint64 `json:"cluster,string"`
	Base    int64  `json:"base"`
	// Created repeats ID after the first step, so that a copy of the record is not valid.
	Created int64 `json:"created,omitempty"`
	// Admit is the highest rank that uses the value, and Ask the highest that must answer.
	Admit int64 `json:"admit"`
	Ask   int64 `json:"ask"`
	// Successors lists the ranks of readers that try the value out of turn, in place of older
	// copies of their programs. One counts in Admitted only once it has exited normally and left
	// the list.
	Successors []int64 `json:"successors,omitempty"`
	// Failure, if set, is the reason why the offer is being withdrawn.
	Failure string `json:"failure,omitempty"`

	// Admitted is the number of readers that Admit covered when it was last raised.
	Admitted int `json:"admitted"`
	// Confirm is true if the admitted readers' pause is over.
	Confirm bool `json:"confirm,omitempty"`
	// Due is the Unix time in seconds at which the step was written, plus the publisher's pause.
	Due int64 `json:"due"`
	// HideErrors is true if Failure must not quote a reader's error.
	HideErrors bool `json:"hide_errors,omitempty"`

	// Exits is set if normal exits are tolerated, which tells readers to report them.
	Exits *Exits `json:"exits,omitempty"`
	// Scope is set if some admitted readers are free to leave.
	Scope *Scope `json:"scope,omitempty"`
}

// Asks reports whether the reader with the given rank must answer.
func (o *Offer) Asks(rank int64) bool { return rank <= o.Ask || slices.Contains(o.Successors, rank) }

// Admits reports whether the reader with the given rank may use the value. In a withdrawal,
// successors return first.
func (o *Offer) Admits(rank int64) bool {
	return rank <= o.Admit || (o.Failure == "" && slices.Contains(o.Successors, rank))
}

// A Scope makes bystanders of the readers that joined after an offer. They may refuse it or leave.
type Scope struct {
	// Programs lists the programs whose readers are not bystanders. Only an offer that release
	// 0.8.0 stored lists any.
	Programs []string `json:"programs"`
	// Bystanders is how many of [Offer.Admitted] were bystanders.
	Bystanders int `json:"bystanders,omitempty"`
}

// Exits is a rollout's account of normal exits. They still count in [Offer.Admitted], so a publisher
// that does not tolerate them sees them as losses.
type Exits struct {
	// Count is the number of admitted readers that have exited.
	Count int `json:"count,omitempty"`
	// Seen lists the ranks of the final reports that are accounted for, and have yet to expire.
	Seen []int64 `json:"seen,omitempty"`
	// Untried maps each program of which no reader has stayed through a pause to its number of exits.
	Untried map[string]int `json:"untried,omitempty"`
	// Ended lists the programs that were removed from Untried because they had no readers.
	Ended []string `json:"ended,omitempty"`
}

// ParseOffer decodes a record with the given revisions. A malformed offer is never valid.
func ParseOffer(data []byte, created, modified int64) *Offer {
	var o Offer
	if json.Unmarshal(data, &o) != nil {
		o = Offer{Version: o.Version}
	}
	o.ID, o.Step = created, modified
	return &o
}

// ValidFor reports whether o, which may be nil, applies to the given mod revision of its key.
func (o *Offer) ValidFor(cluster uint64, revision int64) bool {
	return o != nil && o.Version == Version && o.Cluster == cluster && o.Base == revision && revision != 0 &&
		(o.Created == 0 || o.Created == o.ID)
}

// Encode returns the stored form of o.
func (o Offer) Encode() []byte {
	if o.Value == nil {
		o.Value = []byte{} // readers expect a string
	}
	data, _ := json.Marshal(o) // no field can fail
	return data
}

// A Report is a reader's state. It identifies values by revision, since even a hash would reveal a
// value that can be guessed.
type Report struct {
	Version int    `json:"v"`
	Host    string `json:"host"`
	Program string `json:"program"`
	// Instances names the reader's own instances as SERVICE[.NAMESPACE]/ID, separated by spaces.
	Instances string `json:"instances,omitempty"`
	// Using is the [Value.Revision] of the value in use, or 0 if there is none.
	Using int64 `json:"using"`
	// Step is the [Offer.Step] that the report answers, or 0.
	Step int64 `json:"step"`
	// Refusal is the reader's error for the offer, and Error its error for the stored value.
	Refusal string `json:"refusal,omitempty"`
	Error   string `json:"error,omitempty"`
	// Wait is how many seconds the reader may deliberately delay a stored value.
	Wait int32 `json:"wait,omitempty"`
	// Exited marks the final report of a reader that has exited normally.
	Exited bool `json:"exited,omitempty"`
}

// ParseReport decodes a report and makes its texts printable. It returns the zero Report and false
// if the record is malformed or has another version.
func ParseReport(data []byte) (Report, bool) {
	var r Report
	if json.Unmarshal(data, &r) != nil || r.Version != Version {
		return Report{}, false
	}
	return r.normalize(), true
}

// Encode returns the stored form of r, with the current version and shortened texts.
func (r Report) Encode() []byte {
	data, _ := json.Marshal(r.normalize()) // no field can fail
	return data
}

func (r Report) normalize() Report {
	r.Version = Version
	r.Host, r.Program, r.Refusal, r.Error = oneLine(r.Host), oneLine(r.Program), oneLine(r.Refusal), oneLine(r.Error)
	return r
}

// oneLine shortens s to maxText characters, and replaces unprintable ones with spaces.
func oneLine(s string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, fmt.Sprintf("%.*s", maxText, s))
}
