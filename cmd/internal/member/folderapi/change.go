package folderapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect"
	"github.com/musterhq/muster/cmd/internal/inspect/valuediff"
	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/client/httpstatus"
	"github.com/musterhq/muster/internal/limit/budget"
)

// A preview is the response of the preview routes.
type preview struct {
	keysync.Preview
	// To is the revision that an undo returns to. The other times are those of [inspect.Moment].
	To       int64     `json:"to,omitempty"`
	Time     time.Time `json:"time,omitzero"`
	AsOf     time.Time `json:"as_of,omitzero"`
	Repeated bool      `json:"repeated,omitempty"`
	// Refusal is set if the cluster would refuse the changes.
	Refusal *inspect.ErrorBody `json:"refusal,omitempty"`
}

// An outcome is the response of the routes that apply changes, once they have begun to write.
type outcome struct {
	keysync.Result
	// Overtaken counts the planned changes that were dropped while the others were applied.
	Overtaken []keysync.Skipped `json:"overtaken,omitempty"`
	// Stopped says why changes remain.
	Stopped *inspect.ErrorBody `json:"stopped,omitempty"`
}

func (a *api) previewUndo(ctx context.Context, r *request) (any, error) {
	to, err := a.resolve(ctx, r.to)
	if err != nil {
		return nil, err
	}
	r.rev = to.NewestRev
	plan, err := a.planUndo(ctx, r, to.Rev)
	if err != nil {
		return nil, err
	}
	return describe(ctx, plan, to)
}

func (a *api) applyUndo(ctx context.Context, r *request) (any, error) {
	// A time, and above all an age, could select another revision than it did in the preview.
	if r.to.Revision == 0 || r.to.Revision > r.rev {
		return nil, badParameter("to", "give the revision in the preview's field \"to\"")
	}
	if err := a.pin(ctx, r); err != nil {
		return nil, err
	}
	plan, err := a.planUndo(ctx, r, r.to.Revision)
	if err != nil {
		return nil, err
	}
	return a.apply(ctx, plan)
}

func (a *api) previewImport(ctx context.Context, r *request) (any, error) {
	plan, err := a.planImport(ctx, r)
	if err != nil {
		return nil, err
	}
	return describe(ctx, plan, inspect.Moment{})
}

func (a *api) applyImport(ctx context.Context, r *request) (any, error) {
	plan, err := a.planImport(ctx, r)
	if err != nil {
		return nil, err
	}
	return a.apply(ctx, plan)
}

// pin checks that r.rev can be read, or sets it to the newest revision if it is 0.
func (a *api) pin(ctx context.Context, r *request) error {
	at, err := a.resolve(ctx, moment.Moment{Revision: r.rev})
	if httpstatus.Of(err) == http.StatusGone {
		return &keysync.CompactedError{Revision: r.rev}
	}
	r.rev = at.Rev
	return err
}

func (a *api) planUndo(ctx context.Context, r *request, to int64) (*keysync.Plan, error) {
	if r.until != 0 {
		if r.until < to || r.until > r.rev {
			return nil, badParameter("until", fmt.Sprintf("give a revision from %d to %d", to, r.rev))
		}
		// This state is only compared, so it takes no memory in the plan.
		if _, err := a.measure(ctx, r.prefix, r.until); err != nil {
			return nil, err
		}
	}
	wanted, err := a.measure(ctx, r.prefix, to)
	if err != nil {
		return nil, err
	}
	o, err := a.preparePlan(ctx, r, wanted)
	if err != nil {
		return nil, err
	}
	if r.until != 0 {
		return a.cluster.PlanUndoSpan(ctx, r.prefix, a.cluster.At(to), a.cluster.At(r.until), o)
	}
	return a.cluster.PlanUndo(ctx, r.prefix, a.cluster.At(to), o)
}

func (a *api) planImport(ctx context.Context, r *request) (*keysync.Plan, error) {
	if err := a.pin(ctx, r); err != nil {
		return nil, err
	}
	f, err := parseFile(ctx, r)
	if err != nil {
		return nil, err
	}
	// The changes share their new values with the file.
	o, err := a.preparePlan(ctx, r, f.Len()*keyOverhead)
	if err != nil {
		return nil, err
	}
	return a.cluster.PlanImport(ctx, f, r.prune, o)
}

// preparePlan checks the size of the current state, and reserves the memory for a plan whose wanted
// state takes the given number of bytes.
func (a *api) preparePlan(ctx context.Context, r *request, wanted int) (keysync.Options, error) {
	current, err := a.measure(ctx, r.prefix, r.rev)
	if err == nil {
		err = r.reserveMemory(ctx, min(wanted+current, maxPlanBytes))
	}
	return keysync.Options{Revision: r.rev, MaxBytes: maxPlanBytes}, err
}

// parseFile parses the uploaded file and confines it to the request's folder.
func parseFile(ctx context.Context, r *request) (*keysync.File, error) {
	if err := r.reserveMemory(ctx, 2*len(r.file)); err != nil {
		return nil, err
	}
	f, err := keysync.ParseAtMost(bytes.NewReader(r.file), maxKeys)
	if errors.Is(err, keysync.ErrTooManyKeys) {
		return nil, fileTooLarge()
	} else if err != nil {
		return nil, newError(http.StatusBadRequest, "folder.bad_file", "problem", err)
	}
	if !r.move {
		// A file of a subfolder says nothing about the folder's other keys, so they are not pruned.
		covered := f.Prefix
		if f.Consul {
			covered = f.Folder() // Consul's format records no prefix
		}
		if !strings.HasPrefix(covered, r.prefix) {
			covered = r.prefix
		}
		if f.Restrict(covered) != nil {
			return nil, newError(http.StatusBadRequest, "folder.outside", "folder", keysync.Display(r.prefix))
		}
		return f, nil
	}
	// Moving copies the prefix into each key.
	growth := f.Len() * len(r.prefix)
	if growth > maxPlanBytes {
		return nil, keysync.ErrPlanTooLarge
	}
	if err := r.reserveMemory(ctx, growth); err != nil {
		return nil, err
	}
	return f, f.Move(r.prefix)
}

func describe(ctx context.Context, plan *keysync.Plan, to inspect.Moment) (any, error) {
	// Computing the diffs needs a concurrency slot, which the plan's calls have released.
	budget.Convert(ctx)
	v := preview{
		Preview: plan.Preview(maxListed, valuediff.Of),
		To:      to.Rev, Time: to.Time, AsOf: to.AsOf, Repeated: to.Repeated,
	}
	v.Refusal, _ = errors.AsType[*inspect.ErrorBody](refusalOf(plan))
	return v, ctx.Err()
}

// apply executes a plan. It returns an error only if nothing was written, because otherwise the
// caller needs the result to reverse or to finish the changes.
func (a *api) apply(ctx context.Context, plan *keysync.Plan) (any, error) {
	if err := refusalOf(plan); err != nil {
		return nil, err
	}
	result, err := a.cluster.Apply(ctx, plan, nil)
	out := outcome{Result: result, Overtaken: plan.Overtaken}
	if conflict, ok := errors.AsType[*keysync.ConflictError](err); ok {
		out.Stopped = newBody("folder.conflict", "key", keysync.Display(conflict.Key))
	} else if err != nil && result.Before == 0 {
		return nil, err
	} else if err != nil {
		out.Stopped = newBody("folder.interrupted", "problem", err)
	}
	return out, nil
}
