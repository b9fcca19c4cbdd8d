package server

import (
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"syscall"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/store"
)

func (s *Server) get(c *call) {
	st, err := s.cfg.Store.Get(c.r.Context(), c.name)
	if err != nil {
		s.error(c, err)
		return
	}
	c.Header().Set("Content-MD5", api.ContentMD5(st.Body))
	c.body(http.StatusOK, st.Body)
}

// post stores a state; see store.Write for the rules.
func (s *Server) post(c *call) {
	body, err := api.ReadBody(c.r, s.cfg.MaxBytes)
	if err != nil {
		s.error(c, err)
		return
	}
	err = s.cfg.Store.Update(c.r.Context(), c.name, func(tx store.Tx) error {
		return store.Write(tx, s.client(c), c.r.URL.Query().Get("ID"), body, func(next api.Meta, why error) error {
			return s.override(c, tx, next, why)
		})
	})
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		s.cfg.Logger.Error("the disk is full", "name", c.name, "error", err)
		err = fmt.Errorf("%w: the disk of the server is full", api.ErrFull) // err names files of this machine
	}
	s.done(c, err)
}

// client returns who sent the request.
func (s *Server) client(c *call) store.Client {
	return store.Client{User: c.user.name, Admin: c.user.admin, Unlocked: s.cfg.AllowUnlockedWrites}
}

// override decides about a state that does not follow the stored one; why is the reason. With
// api.ForceHeader, an admin can store any state. If the state was deleted or lost, every user of the
// project can start again with a new one, but not go back to an older one: without that check, every
// user could do so with DELETE and POST. The kept versions show which states are older.
func (s *Server) override(c *call, tx store.Tx, next api.Meta, why error) error {
	if c.r.Header.Get(api.ForceHeader) != "1" {
		return why
	}
	if !c.user.admin {
		if !errors.Is(why, api.ErrGone) {
			return why
		}
		last, err := tx.Last(next.Lineage)
		if err == nil {
			err = api.CheckFollows(last.Meta, next)
		}
		if err != nil && !errors.Is(err, api.ErrNotFound) {
			return err
		}
	}
	s.cfg.Logger.Warn("accepted a forced write of an older or unrelated state", "name", c.name, "user", c.user.name, "remote", c.r.RemoteAddr,
		"serial", next.Serial, "reason", why)
	return nil
}

// remove deletes a state. The holder of the lock can do so, or anybody if there is no lock.
func (s *Server) remove(c *call) {
	client := s.client(c)
	client.Unlocked = true
	err := s.cfg.Store.Update(c.r.Context(), c.name, func(tx store.Tx) error {
		if err := store.CheckLock(tx, client, c.r.URL.Query().Get("ID")); err != nil {
			return err
		}
		if _, err := tx.State(); errors.Is(err, api.ErrNotFound) || errors.Is(err, api.ErrGone) {
			return err
		}
		return tx.Delete()
	})
	s.done(c, err)
}

func (s *Server) versions(c *call) {
	list, err := s.cfg.Store.Versions(c.r.Context(), c.name)
	if err != nil {
		s.error(c, err)
		return
	}
	if list == nil {
		list = []api.Version{}
	}
	c.json(http.StatusOK, list)
}

func (s *Server) version(c *call) {
	serial, err := strconv.ParseUint(strings.TrimPrefix(c.sub, "versions/"), 10, 64)
	if err != nil {
		s.error(c, fmt.Errorf("%w: the version must be a serial", api.ErrBadRequest))
		return
	}
	body, err := s.cfg.Store.Version(c.r.Context(), c.name, serial)
	if err != nil {
		s.error(c, err)
		return
	}
	c.Header().Set("Content-MD5", api.ContentMD5(body))
	c.body(http.StatusOK, body)
}
