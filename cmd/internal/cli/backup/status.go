package backup

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/cli/archiveflags"
	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

func statusCommand() *cobra.Command {
	var (
		from   archiveflags.Flags
		format outputFormat
	)
	cmd := &cobra.Command{
		Use:   "status --from URL",
		Short: "Show what an archive can restore",
		Long: `Show an archive's timelines, the periods that can be restored, gaps, missing objects and the last
verification. The command reads only the names of the objects, so it needs no key; 'muster backup
verify' checks their contents. The exit status is 1 if an object is missing, or if the last
verification of a timeline failed.

An idle cluster adds nothing to its archive, so the newest restorable point may be old.`,
		Example: "  muster backup status --from s3://backups/prod",
		Args:    cobra.NoArgs,
		RunE: interruptible(func(ctx context.Context, cmd *cobra.Command) error {
			v, err := from.Open(ctx)
			if err != nil {
				return err
			}
			s, err := readStatus(ctx, v, from.Timeline)
			if err != nil {
				return err
			}
			if format.json {
				err = termescape.WriteJSON(cmd.OutOrStdout(), s)
			} else {
				var text bytes.Buffer
				s.print(&text)
				_, err = text.WriteTo(cmd.OutOrStdout())
			}
			switch {
			case err != nil:
				return err
			case len(s.Missing) > 0:
				return fmt.Errorf("%s has %s", v, phrase.Count(len(s.Missing), "problem"))
			case s.Verification != nil && !s.Verification.OK:
				return fmt.Errorf("the last verification of %s failed: 'muster backup verify' checks it again", v)
			}
			return nil
		}),
	}
	from.Add(cmd.Flags())
	format.addFlag(cmd)
	return cmd
}

// An archiveStatus is the output of `muster backup status`.
type archiveStatus struct {
	Location  string           `json:"location"`
	ID        string           `json:"id"`
	Size      int64            `json:"size"`
	Timelines []timelineStatus `json:"timelines"`
	Gaps      []gapStatus      `json:"gaps"`
	Missing   []string         `json:"missing"`
	Unknown   int              `json:"unknown_objects"`
	// UnknownNames holds a few of the unknown objects, preferably from among the bases and segments.
	UnknownNames []string `json:"unknown_names,omitempty"`
	Warnings     []string `json:"warnings,omitempty"`
	// Verification is the newest of the timelines' last results that failed, or else the newest of
	// all. Verified is the time of the last one that succeeded.
	Verification *verificationStatus `json:"last_verification"`
	Verified     time.Time           `json:"last_verified,omitzero"`
}

type timelineStatus struct {
	Name         string              `json:"name"`
	Size         int64               `json:"size"`
	Bases        int                 `json:"bases"`
	Segments     int                 `json:"segments"`
	Encrypted    int                 `json:"encrypted"` // how many of the bases and segments
	Restorable   []span              `json:"restorable"`
	Verification *verificationStatus `json:"last_verification"`
}

type span struct {
	From point `json:"from"`
	To   point `json:"to"`
}

type point struct {
	Revision int64     `json:"revision"`
	Time     time.Time `json:"time"`
}

func pointOf(p archive.Position) point { return point{p.Revision, time.Unix(0, p.Time)} }

func (p point) String() string {
	return archive.Position{Revision: p.Revision, Time: p.Time.UnixNano()}.String()
}

type gapStatus struct {
	span
	Cause archive.Cause `json:"cause"`
}

type verificationStatus struct {
	Time   time.Time `json:"time"`
	OK     bool      `json:"ok"`
	Reason string    `json:"reason,omitempty"`
}

func readStatus(ctx context.Context, v *vault.Vault, timeline string) (*archiveStatus, error) {
	c, err := v.Catalog(ctx)
	if err != nil {
		return nil, err
	}
	timelines := c.Timelines
	if timeline != "" {
		t, err := c.Select(timeline)
		if err != nil {
			return nil, err
		}
		timelines = []*archive.Timeline{t}
	}
	shown := func(name string) bool { return timeline == "" || name == timelines[0].Name }
	s := &archiveStatus{
		Location: v.String(), ID: v.ID(), Size: c.Size, Unknown: len(c.Unknown),
		Timelines: []timelineStatus{}, Gaps: []gapStatus{}, Missing: []string{},
	}
	for _, t := range timelines {
		s.Timelines = append(s.Timelines, statusOf(t))
		for _, m := range t.Missing {
			s.Missing = append(s.Missing, m.Error())
		}
		if t.WrongClock(time.Now()) {
			s.Warnings = append(s.Warnings, fmt.Sprintf("a clock was wrong, so the times shown for timeline %s may be too late; 'muster backup log' shows the time of each change", t.Name))
		}
	}
	for _, m := range c.Vanished {
		if shown(m.Timeline) {
			s.Missing = append(s.Missing, m.Error())
		}
	}
	for _, t := range c.Baseless() {
		switch {
		case !shown(t.Name):
		case time.Since(t.Start) > archive.BaseGrace:
			s.Missing = append(s.Missing, t.NoBase().Error())
		default:
			s.Warnings = append(s.Warnings, t.NoBase().Error())
		}
	}
	for _, pair := range c.Overlaps() {
		if shown(pair[0]) || shown(pair[1]) {
			s.Warnings = append(s.Warnings, fmt.Sprintf("timelines %s and %s overlap, as happens when a copy of the cluster writes to the same archive; a restore may need --timeline", pair[0], pair[1]))
		}
	}
	for _, link := range c.BadLinks {
		s.Warnings = append(s.Warnings, link.Warning())
	}
	if warning := v.Warning(); warning != nil {
		s.Warnings = append(s.Warnings, warning.Error())
	}
	if s.UnknownNames = c.Strays(""); len(s.UnknownNames) == 0 {
		for _, o := range c.Unknown {
			s.UnknownNames = append(s.UnknownNames, o.Name)
		}
	}
	s.UnknownNames = s.UnknownNames[:min(len(s.UnknownNames), 5)]
	for _, g := range c.Gaps() {
		if shown(g.Before.Timeline) || shown(g.After.Timeline) {
			s.Gaps = append(s.Gaps, gapStatus{span{pointOf(g.Before.To), pointOf(g.After.From)}, g.Cause})
		}
	}
	verifications, err := v.Verifications(ctx)
	s.addResults(verifications)
	if time.Until(s.Verified) > moment.Drift {
		s.Warnings = append(s.Warnings, "the last verification is dated in the future, because a clock was wrong")
	}
	for i, t := range timelines {
		if f, ok := t.OpenFailure(verifications); ok && s.Timelines[i].Verification.OK {
			s.Warnings = append(s.Warnings, fmt.Sprintf("a verification FAILED at %s, and later ones covered only newer backups: %s", moment.Format(f.Time.Local().Truncate(time.Second)), f.Reason))
		}
	}
	return s, err
}

// addResults sets the results of the timelines that s lists.
func (s *archiveStatus) addResults(verifications []archive.Verification) {
	last := archive.LastResults(verifications)
	for _, r := range verifications {
		i := slices.IndexFunc(s.Timelines, func(t timelineStatus) bool { return t.Name == r.Timeline })
		if i < 0 {
			continue
		}
		if r.OK {
			s.Verified = r.Time.Local()
		}
		if r == last[r.Timeline] {
			s.Timelines[i].Verification = &verificationStatus{r.Time.Local(), r.OK, r.Reason}
			if s.Verification == nil || s.Verification.OK || !r.OK {
				s.Verification = s.Timelines[i].Verification
			}
		}
	}
}

func statusOf(t *archive.Timeline) timelineStatus {
	s := timelineStatus{Name: t.Name, Size: t.Size, Bases: len(t.Bases), Segments: len(t.Segments), Restorable: []span{}}
	for _, b := range t.Bases {
		if b.Encrypted {
			s.Encrypted++
		}
	}
	for _, segment := range t.Segments {
		if segment.Encrypted {
			s.Encrypted++
		}
	}
	for _, in := range t.Intervals {
		s.Restorable = append(s.Restorable, span{pointOf(in.From), pointOf(in.To)})
	}
	return s
}

func (s *archiveStatus) print(w io.Writer) {
	termescape.Fprintf(w, "Archive %s (ID %s): %s in %s\n", s.Location, cmp.Or(s.ID, "unknown"), phrase.Bytes(s.Size), phrase.Count(len(s.Timelines), "timeline"))
	for _, t := range s.Timelines {
		encryption := "partly encrypted"
		switch t.Encrypted {
		case 0:
			encryption = "not encrypted"
		case t.Bases + t.Segments:
			encryption = "encrypted"
		}
		fmt.Fprintf(w, "\nTimeline %s\n  %s and %s, %s, %s\n", t.Name, phrase.Count(t.Bases, "base"), phrase.Count(t.Segments, "segment"), phrase.Bytes(t.Size), encryption)
		for _, r := range t.Restorable {
			fmt.Fprintf(w, "  restorable from %v\n               to %v\n", r.From, r.To)
		}
		if len(t.Restorable) == 0 {
			fmt.Fprintln(w, "  not restorable, because it has no base")
		}
	}
	fmt.Fprintln(w)
	for _, g := range s.Gaps {
		fmt.Fprintf(w, "Gap from %v to %v: %s\n", g.From, g.To, g.Cause.Describe())
	}
	for _, m := range s.Missing {
		fmt.Fprintf(w, "Problem: %s\n", m)
	}
	for _, warning := range s.Warnings {
		termescape.Fprintf(w, "Warning: %s\n", warning)
	}
	if len(s.Gaps)+len(s.Missing)+len(s.Warnings) == 0 {
		fmt.Fprintln(w, "No gaps and no missing objects")
	}
	if s.Unknown > 0 {
		fmt.Fprintf(w, "Ignored %s with an unknown name, including:\n", phrase.Count(s.Unknown, "object"))
		for _, name := range s.UnknownNames {
			fmt.Fprintf(w, "  %s\n", word(name))
		}
	}
	s.printResults(w)
}

func (s *archiveStatus) printResults(w io.Writer) {
	if s.Verification == nil {
		fmt.Fprintln(w, "Never verified: run 'muster backup verify'")
		return
	}
	for _, t := range s.Timelines {
		var which string
		if len(s.Timelines) > 1 {
			which = " (timeline " + t.Name + ")"
		}
		switch v := t.Verification; {
		case v == nil:
			fmt.Fprintf(w, "Never verified%s\n", which)
		case v.OK:
			fmt.Fprintf(w, "Last verified at %s%s\n", moment.Format(v.Time.Truncate(time.Second)), which)
		default:
			termescape.Fprintf(w, "The last verification FAILED at %s%s: %s\n", moment.Format(v.Time.Truncate(time.Second)), which, v.Reason)
		}
	}
}
