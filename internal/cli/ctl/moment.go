package ctl

import (
	"context"
	"errors"
	"net/url"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/inspect"
	"github.com/musterhq/muster/internal/moment"
)

// archiveHint is the remedy for a moment that the cluster no longer has.
const archiveHint = "a backup archive may reach further back: give it to 'muster ctl undo' with --from, or use 'muster backup restore --at'"

// parseMoment parses the value of a flag that takes a time or a revision.
func parseMoment(flag, text string) (moment.Moment, error) {
	m, err := moment.Parse(text, time.Now())
	if err != nil {
		return m, badArgs("%s: %v", flag, err)
	}
	return m, nil
}

// timeParameter encodes the time of m for an inspect route. It leaves an age for the member to
// resolve, because this machine's clock may be wrong.
func timeParameter(m moment.Moment) string {
	if m.Age != 0 {
		return m.Age.String()
	}
	return m.Time.UTC().Format(time.RFC3339Nano)
}

// revisionAt returns the store's revision at m, or 0 for the present. It fails if the revision is
// unknown or compacted. If the revision is approximate or ambiguous, it prints a note.
func (v *invocation) revisionAt(ctx context.Context, m moment.Moment) (int64, error) {
	if m.IsZero() {
		return 0, nil
	}
	query := url.Values{"rev": {strconv.FormatInt(m.Revision, 10)}}
	if m.Revision == 0 {
		query = url.Values{"at": {timeParameter(m)}}
	}
	// Open the client first, so that its password is reused instead of being asked for twice.
	if _, err := v.open(ctx); err != nil {
		return 0, err
	}
	security, err := v.g.tlsConfig()
	if err != nil {
		return 0, err
	}
	var found inspect.Moment
	if err := (&inspector{g: v.g, cfg: v.cfg, tls: security}).get(ctx, "moment", query, &found); err != nil {
		kind := ""
		if refusal, ok := errors.AsType[*inspect.ErrorBody](err); ok {
			kind = refusal.Kind
		}
		switch {
		case kind == "refused.past_compacted" || kind == "refused.past_unknown" || kind == "refused.past_unborn":
			return 0, &failure{code: exitError, text: err.Error(), hint: archiveHint, cause: err}
		case m.Revision != 0 && kind != "refused.future":
			// The route only improves the errors for a revision, and not every server has it.
			return m.Revision, nil
		}
		return 0, err
	}
	if !found.AsOf.IsZero() {
		v.notef("Note: exact times are no longer kept that far back. Using revision %d, the state at %s, which is %s earlier.\n",
			found.Rev, moment.Format(found.AsOf), found.Time.Sub(found.AsOf).Round(time.Millisecond))
	}
	if found.Repeated {
		v.notef("Warning: the cluster's clock was set back, and showed %s more than once. Using revision %d, from the first time.\n",
			moment.Format(found.Time), found.Rev)
	}
	return found.Rev, nil
}
