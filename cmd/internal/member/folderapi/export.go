package folderapi

import (
	"context"
	"net/http"
	"strconv"

	"github.com/musterhq/muster/cmd/internal/keysync"
	"github.com/musterhq/muster/internal/base/moment"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// An exportFile is a complete export. It is not streamed, so that a failure has an error status and
// the browser saves no partial file.
type exportFile struct {
	data   []byte
	result keysync.ExportResult
}

// Write appends to the file. It fails beyond the size that the import routes accept.
func (f *exportFile) Write(p []byte) (int, error) {
	if len(f.data)+len(p) > maxFileBytes {
		return 0, newError(http.StatusRequestEntityTooLarge, "folder.export_too_large", "size", phrase.BinaryBytes(maxFileBytes))
	}
	f.data = append(f.data, p...)
	return len(p), nil
}

func (a *api) export(ctx context.Context, r *request) (any, error) {
	at, err := a.resolve(ctx, moment.Moment{Revision: r.rev})
	if err != nil {
		return nil, err
	}
	size, err := a.measure(ctx, r.prefix, at.Rev)
	if err != nil {
		return nil, err
	}
	// The factor covers escapes and the growth of the buffer.
	if err := r.reserveMemory(ctx, 2*min(size, maxFileBytes)); err != nil {
		return nil, err
	}
	f := new(exportFile)
	f.result, err = a.cluster.Export(ctx, f, r.prefix, keysync.Options{Revision: at.Rev})
	return f, err
}

func (f *exportFile) send(w http.ResponseWriter) {
	skipped := 0
	for _, s := range f.result.Skipped {
		skipped += s.Count
	}
	h := w.Header()
	h.Set("Content-Type", "text/plain; charset=utf-8")
	h.Set("Content-Disposition", "attachment")
	h.Set("Content-Length", strconv.Itoa(len(f.data)))
	h.Set("Muster-Exported-Keys", strconv.Itoa(f.result.Keys))
	h.Set("Muster-Skipped-Keys", strconv.Itoa(skipped))
	h.Set("Muster-Flags-Hidden", strconv.FormatBool(f.result.FlagsHidden))
	_, _ = w.Write(f.data) // fails only if the client has disconnected or stalled
}
