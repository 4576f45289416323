// Command go-replay writes a store's latest revisions again, for tests/bench/api: each as one
// transaction with one compare and the same bytes, under keys that nobody watches.
//
// Before and after that it prints a line and waits for one. The second line is JSON with the counts
// of requests, keys and bytes.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	clients  = flag.Int("clients", 16, "transactions in flight")
	requests = flag.Int("requests", 1, "how many requests have made these revisions")
	after    = flag.Int64("after", 1, "the last revision that is left out")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	client := must(clientv3.New(clientv3.Config{Endpoints: flag.Args()}))
	txns := history(ctx, client)
	keys, bytes := 0, 0
	for _, ops := range txns {
		for _, op := range ops {
			keys, bytes = keys+1, bytes+len(op.KeyBytes())+len(op.ValueBytes())
		}
	}
	pause("ready")
	var running sync.WaitGroup
	for nth := range *clients {
		running.Go(func() {
			for n := nth; n < len(txns); n += *clients {
				holds := clientv3.Compare(clientv3.ModRevision(string(txns[n][0].KeyBytes())), ">", -1)
				if !must(client.Txn(ctx).If(holds).Then(txns[n]...).Commit()).Succeeded {
					log.Fatal("a compare has failed")
				}
			}
		})
	}
	running.Wait()
	pause(fmt.Sprintf(`{"count":%d,"keys":%d,"bytes":%d}`, *requests, keys, bytes))
}

// history returns the operations of each revision, with "#" for the first byte of each key.
func history(ctx context.Context, client *clientv3.Client) [][]clientv3.Op {
	defer client.Watcher.Close()
	last := must(client.Get(ctx, "#")).Header.Revision
	if last <= *after {
		log.Fatal("nothing has been written")
	}
	txns := make([][]clientv3.Op, last-*after)
	for response := range client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(*after+1)) {
		for _, event := range must(response.Events, response.Err()) {
			key := "#" + string(event.Kv.Key[1:])
			op := clientv3.OpPut(key, string(event.Kv.Value))
			if event.Type == clientv3.EventTypeDelete {
				op = clientv3.OpDelete(key)
			}
			if n := event.Kv.ModRevision - *after - 1; n < int64(len(txns)) {
				txns[n] = append(txns[n], op)
			}
		}
		if txns[len(txns)-1] != nil {
			return txns
		}
	}
	log.Fatal("the watch has ended early")
	return nil
}

func pause(line string) {
	fmt.Println(line)
	must(fmt.Scanln())
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
