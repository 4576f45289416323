// Copied into etcd's robustness suite by tests/suites/etcd. The suite replays the requests in the members'
// logs to judge watches and stale reads; this reads them from the store's log in place of etcd's.

package report

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/raft/v3/raftpb"
)

type storeEntry struct {
	Term, Index uint64
	Requests    []json.RawMessage
}

// CountSnapshots returns how many snapshots the running members have installed. The suite only assumes
// that a member which fell behind needs one.
func CountSnapshots(cluster *e2e.EtcdProcessCluster) (count int) {
	for _, member := range cluster.Procs {
		if member.IsRunning() {
			count += strings.Count(strings.Join(member.Logs().Lines(), ""), "installed the snapshot of another member")
		}
	}
	return count
}

// The members have converged by now, so of two entries at one index that of the later term counts.
func storeEntries(cluster *e2e.EtcdProcessCluster) (map[uint64]storeEntry, error) {
	entries := map[uint64]storeEntry{}
	for _, member := range cluster.Procs {
		dump, err := exec.Command(e2e.BinPath.Etcd, "dump-log", "-w", "json", "--data-dir", memberDataDir(member)).Output()
		if err != nil {
			return nil, fmt.Errorf("dump-log: %w", err)
		}
		for line := range bytes.Lines(dump) {
			var entry storeEntry
			if err := json.Unmarshal(line, &entry); err != nil {
				return nil, err
			}
			if entry.Term >= entries[entry.Index].Term {
				entries[entry.Index] = entry
			}
		}
	}
	return entries, nil
}

func storeRequests(cluster *e2e.EtcdProcessCluster) (requests []model.EtcdRequest, err error) {
	entries, err := storeEntries(cluster)
	if err != nil {
		return nil, err
	}
	for index := range uint64(len(entries)) {
		entry, found := entries[index]
		if !found {
			return nil, fmt.Errorf("no member has entry %d", index)
		}
		for _, text := range entry.Requests {
			var message pb.InternalRaftRequest
			if err := protojson.Unmarshal(text, &message); err != nil {
				return nil, err
			}
			data, err := proto.Marshal(&message)
			if err != nil {
				return nil, err
			}
			request, err := parseEntryNormal(&raftpb.Entry{Data: data})
			if err != nil {
				return nil, err
			}
			requests = append(requests, *request)
		}
	}
	if len(requests) == 0 {
		// The suite would skip its checks.
		return nil, fmt.Errorf("the logs hold no request")
	}
	return requests, nil
}
