package api

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/tidwall/gjson"
)

// LockedError is ErrLocked with the holder of the lock.
type LockedError struct {
	// Holder has no ID if the server did not name the holder. Then the lock must not be
	// released, because it may belong to anybody.
	Holder LockInfo
}

func (e *LockedError) Error() string {
	if e.Holder.ID == "" {
		return "state is locked, and the server does not name the holder"
	}
	details := ""
	if job := gjson.Get(e.Holder.Info, "job").Str; job != "" {
		details = " in the CI job " + strconv.Quote(job)
	}
	if !e.Holder.Created.IsZero() { // PostgreSQL hides the time from other users
		details += " since " + e.Holder.Created.UTC().Format(time.RFC3339)
	}
	return fmt.Sprintf("state is locked by %q%s for %q, lock ID %q", e.Holder.Who, details, e.Holder.Operation, e.Holder.ID)
}

// Is makes errors.Is(err, ErrLocked) true.
func (e *LockedError) Is(target error) bool { return target == ErrLocked }

// ParseHolder reads lock information from a request, or from the answer to a refused lock. ok is
// false if there is no ID. The other fields are read one by one if necessary, because servers use
// them in different ways.
func ParseHolder(body []byte) (info LockInfo, ok bool) {
	// json.Valid limits the nesting, unlike gjson.Valid; see ParseMeta.
	root := gjson.ParseBytes(body)
	if !json.Valid(body) || !root.IsObject() {
		return LockInfo{}, false
	}
	if json.Unmarshal(body, &info) != nil {
		if root.Get("ID").Type != gjson.String {
			return LockInfo{}, false
		}
		text := func(field string) string { return strings.ToValidUTF8(root.Get(field).String(), "\ufffd") }
		info = LockInfo{
			ID: text("ID"), Operation: text("Operation"), Info: text("Info"), Who: text("Who"), Version: text("Version"), Path: text("Path"),
		}
		if t, err := time.Parse(time.RFC3339Nano, text("Created")); err == nil {
			info.Created = t
		}
	}
	if info.ID == "" {
		return LockInfo{}, false
	}
	// Package time reads an offset of 24 hours, but cannot write it. Such a lock could not be
	// stored.
	if _, err := info.Created.MarshalJSON(); err != nil {
		info.Created = time.Time{}
	}
	return info, true
}
