package agent

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/musterhq/muster/registrar/template"
)

// templatePart keeps files up to date from templates.
type templatePart struct {
	files   []template.File
	replace func([]template.File) // nil unless the part runs
}

func (p *templatePart) declare(s *schema) { s.section("templates", &p.files) }

func (p *templatePart) validate(c *settings) error {
	dir, err := filepath.Abs(filepath.Dir(c.file))
	if err != nil && len(p.files) > 0 {
		return err
	}
	for i := range p.files {
		f := &p.files[i]
		if len(f.Check)+len(f.Command) > 0 && c.untrusted != nil {
			return fmt.Errorf("templates[%d]: %w: the check and command settings are allowed only in a configuration file that root alone can modify", i, c.untrusted)
		}
		for _, path := range []*string{&f.Source, &f.Dest} {
			if *path != "" && !filepath.IsAbs(*path) {
				*path = filepath.Join(dir, *path)
			}
		}
	}
	// A broken template or an unknown owner affects only that template's destination, so it is not
	// an error here.
	return template.ValidateSettings(p.files)
}

func (p *templatePart) start(ctx context.Context, a *agent) error {
	if p.files == nil {
		return nil
	}
	services, err := a.catalog(ctx)
	if err != nil {
		return err
	}
	r, err := template.New(template.Config{
		Catalog: services, Client: a.client, Node: a.registrar.Config().Node.Name, Registrar: a.registrar, StateDir: a.cfg.dataDir, Logger: a.log,
	})
	if err != nil {
		return err
	}
	a.onStop(func() error { r.Close(); return nil }) //nolint:contextcheck // restoring a file outlasts ctx
	a.onChange(r.Changed)
	a.report(func() partStatus { return templateStatus(r.Status()) })
	a.loaded = append(a.loaded, func() bool {
		return !slices.ContainsFunc(r.Status(), func(s template.Status) bool { return s.State == "waiting" })
	})
	p.replace = func(files []template.File) {
		if err := errors.Join(r.Update(ctx, files)); err != nil {
			a.notApplied(err)
		}
	}
	// Ignore the skipped files here, because the status and the log report them.
	_, err = r.Update(ctx, p.files)
	return err
}

func (p *templatePart) reload(next part) (func(), error) {
	files := next.(*templatePart).files
	if p.replace != nil {
		return func() { p.replace(files) }, nil
	}
	if len(files) > 0 {
		return nil, errors.New("a reload cannot add the templates section: restart the agent instead; its services stay registered during a restart")
	}
	return nil, nil
}

func templateStatus(files []template.Status) partStatus {
	s := partStatus{Name: "templates", Details: files}
	for _, f := range files {
		if f.Reason != "" {
			s.Problems = append(s.Problems, fmt.Sprintf("%s: %s: %s", f.Dest, f.State, f.Reason))
			switch f.State {
			case "waiting":
				s.attribute(len(s.Problems)-1, causeConnection)
			case "stale", "kept":
				s.attribute(len(s.Problems)-1, causeOther)
			}
		}
	}
	s.Summary = fmt.Sprintf("%d of %d files current", len(files)-len(s.Problems), len(files))
	return s
}
