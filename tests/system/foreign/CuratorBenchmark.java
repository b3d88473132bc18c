import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Collectors;
import org.apache.curator.RetryPolicy;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.atomic.DistributedAtomicLong;
import org.apache.curator.framework.recipes.cache.CuratorCache;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderLatchListener;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreV2;
import org.apache.curator.framework.recipes.nodes.PersistentNode;
import org.apache.curator.framework.recipes.queue.DistributedQueue;
import org.apache.curator.framework.recipes.queue.QueueBuilder;
import org.apache.curator.framework.recipes.queue.QueueConsumer;
import org.apache.curator.framework.recipes.queue.QueueSerializer;
import org.apache.curator.framework.recipes.queue.SimpleDistributedQueue;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.retry.ExponentialBackoffRetry;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.CreateMode;

/**
 * Runs the workloads of {@code tests/bench/src/recipes} with Curator: {@code
 * CuratorBenchmark HOST:PORT,... PATH}.
 *
 * <p>The line {@code connect} on standard input opens one more session. The lines {@code lead} and
 * {@code succeed} stand for election, as the process that is killed and as its standby, and are answered
 * with {@code leading}. Each of the other lines is answered with a line of samples in nanoseconds:
 *
 * <pre>
 * rate OPERATION SESSIONS TASKS NANOS
 * acquires NANOS
 * failovers SAMPLES
 * changes WATCHERS SAMPLES
 * crowd OPERATION SESSIONS
 * </pre>
 *
 * <p>The response to {@code demand RATE NANOS} is the number of grants.
 *
 * <p>Filling and draining a long queue is slow, so {@code rate} prints {@code running} in those
 * phases, which restarts the caller's timeout. {@code crowd} and {@code demand} print it too.
 */
public final class CuratorBenchmark {
    private static final int SESSION_MILLIS = 60_000;
    private static final int VICTIM_SESSION_MILLIS = 30_000;
    private static final int SETTLE_MILLIS = 50;
    private static final int VALUE_BYTES = 100;
    private static final int MANY_PERMITS = 10_000;

    private static final List<CuratorFramework> clients = new ArrayList<>();
    private static final ExecutorService threads = Executors.newCachedThreadPool();
    private static final Map<CuratorFramework, ReliableQueue> queues = new HashMap<>();
    private static final AtomicLong keys = new AtomicLong();
    private static String[] servers;
    private static String path;

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, failure) -> {
            failure.printStackTrace();
            System.exit(1);
        });
        servers = args[0].split(",");
        path = args[1];
        System.out.println("ready 0");
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            if (line.equals("connect")) {
                clients.add(connect(clients.size()));
                System.out.println("connected");
            } else if (line.equals("lead")) {
                campaign(connect(0, VICTIM_SESSION_MILLIS)).get();
                System.out.println("leading");
            } else if (line.equals("succeed")) {
                try (CuratorFramework standby = connect(1)) {
                    campaign(standby).get();
                    System.out.println("leading");
                }
            } else {
                List<Long> samples = run(line.split(" "));
                System.out.println(samples.stream().map(Object::toString).collect(Collectors.joining(" ")));
            }
        }
        System.exit(0);
    }

    private static List<Long> run(String[] words) throws Exception {
        switch (words[0]) {
            case "rate":
                return rate(words[1], Integer.parseInt(words[2]), Integer.parseInt(words[3]), Long.parseLong(words[4]));
            case "crowd":
                return List.of(crowd(words[1], Integer.parseInt(words[2])));
            case "demand":
                return List.of(new Demand(Long.parseLong(words[2])).countGrants(Integer.parseInt(words[1])));
            case "acquires":
                return acquires(Long.parseLong(words[1]));
            case "failovers":
                return failovers(Integer.parseInt(words[1]));
            case "changes":
                return changes(Integer.parseInt(words[1]), Integer.parseInt(words[2]));
            default:
                throw new IllegalArgumentException(words[0]);
        }
    }

    private static CuratorFramework connect(int n) throws Exception {
        return connect(n, SESSION_MILLIS);
    }

    /** Without the ensemble tracker, a client stays on the server that it is given. */
    private static CuratorFramework connect(int n, int sessionMillis) throws Exception {
        CuratorFramework client = CuratorFrameworkFactory.builder()
                .connectString(servers[n % servers.length])
                .sessionTimeoutMs(sessionMillis)
                .retryPolicy(new RetryForever(100))
                .ensembleTracker(false)
                .build();
        client.start();
        client.blockUntilConnected();
        return client;
    }

    private static List<Long> rate(String operation, int sessions, int tasks, long time) throws Exception {
        AtomicBoolean over = new AtomicBoolean();
        List<Long> ends = new ArrayList<>();
        List<FutureTask<Void>> running = new ArrayList<>();
        for (int task = 0; task < tasks; task++) {
            Callable<?> perform = prepare(operation, clients.get(task % sessions), task);
            running.add(new FutureTask<>(() -> {
                while (!over.get()) {
                    perform.call();
                    synchronized (ends) {
                        if (!over.get()) {
                            long now = System.nanoTime();
                            ends.add(now);
                            over.set(ends.size() > tasks && now - ends.get(tasks) >= time);
                            if (ends.size() <= tasks || over.get()) {
                                System.out.println("running");
                            }
                        }
                    }
                }
                System.out.println("running");
                return null;
            }));
        }
        running.forEach(task -> new Thread(task).start());
        for (FutureTask<Void> task : running) {
            task.get();
        }
        List<Long> intervals = new ArrayList<>();
        for (int n = tasks + 1; n < ends.size(); n++) {
            intervals.add(ends.get(n) - ends.get(n - 1));
        }
        return intervals;
    }

    /** Starts the operation in all sessions concurrently, and returns the time until all are done. */
    private static long crowd(String operation, int sessions) throws Exception {
        CountDownLatch gate = new CountDownLatch(1);
        List<Future<?>> participants = new ArrayList<>();
        for (int task = 0; task < sessions; task++) {
            Callable<?> perform = prepare(operation, clients.get(task), task);
            participants.add(threads.submit(() -> {
                gate.await();
                return perform.call();
            }));
        }
        System.out.println("running");
        long start = System.nanoTime();
        gate.countDown();
        for (Future<?> participant : participants) {
            participant.get();
        }
        return System.nanoTime() - start;
    }

    /** Requests for one lock that arrive at a fixed rate, as in {@code arrivals.rs}. */
    private static final class Demand {
        private static final long SECOND_NANOS = 1_000_000_000;
        private static final long RAMP_UP_NANOS = SECOND_NANOS;
        private static final int TIMEOUT_MILLIS = 250;
        private static final int WORK_MILLIS = 5;
        private static final int MAX_IN_FLIGHT = 1000;

        private final Semaphore slots = new Semaphore(MAX_IN_FLIGHT);
        private final long start = System.nanoTime();
        private final long end;

        Demand(long time) {
            end = start + RAMP_UP_NANOS + time;
        }

        long countGrants(int rate) throws Exception {
            List<Future<Boolean>> requests = new ArrayList<>();
            int arrivals = 0;
            for (long due = start; due < end; due += SECOND_NANOS / rate) {
                LockSupport.parkNanos(due - System.nanoTime());
                CuratorFramework client = clients.get(arrivals % clients.size());
                if (slots.tryAcquire()) {
                    requests.add(threads.submit(() -> request(client)));
                }
                arrivals++;
                if (arrivals % rate == 0) {
                    System.out.println("running");
                }
            }
            long grants = 0;
            for (Future<Boolean> request : requests) {
                if (request.get()) {
                    grants++;
                }
            }
            return grants;
        }

        /** Returns whether the lock was granted between the ramp-up and the end. */
        private boolean request(CuratorFramework client) throws Exception {
            InterProcessMutex mutex = new InterProcessMutex(client, path + "/lock");
            try {
                if (!mutex.acquire(TIMEOUT_MILLIS, TimeUnit.MILLISECONDS)) {
                    return false;
                }
                long granted = System.nanoTime();
                Thread.sleep(WORK_MILLIS);
                mutex.release();
                return granted >= start + RAMP_UP_NANOS && granted < end;
            } finally {
                slots.release();
            }
        }
    }

    /** Returns the function with which task number {@code task} performs the operation. */
    private static Callable<?> prepare(String operation, CuratorFramework client, int task) throws Exception {
        byte[] value = new byte[VALUE_BYTES];
        switch (operation) {
            case "Write":
                return () -> client.setData().forPath("/", value);
            case "Lock":
                return cycle(new InterProcessMutex(client, path + "/lock"));
            case "OwnLock":
                return cycle(new InterProcessMutex(client, path + "/locks/" + task));
            case "Semaphore":
                return cycle(new InterProcessSemaphoreV2(client, path + "/semaphore", 10));
            case "Counter":
                // The optimistic attempts of one call may all fail.
                RetryPolicy retries = new ExponentialBackoffRetry(1, 10, 100);
                DistributedAtomicLong counter = new DistributedAtomicLong(client, path + "/counter", retries);
                return () -> {
                    while (!counter.increment().succeeded()) {}
                    return null;
                };
            case "Queue":
                SimpleDistributedQueue queue = new SimpleDistributedQueue(client, path + "/queue");
                return () -> {
                    queue.offer(value);
                    return queue.take();
                };
            case "ReliableQueue":
                if (!queues.containsKey(client)) {
                    queues.put(client, new ReliableQueue(client));
                }
                return queues.get(client);
            case "SparePermit":
                return cycle(new InterProcessSemaphoreV2(client, path + "/roomy", MANY_PERMITS));
            case "Join":
                return () -> {
                    String name = path + "/group/" + task;
                    try (var member = new PersistentNode(client, CreateMode.EPHEMERAL, false, name, value)) {
                        member.start();
                        return member.waitForInitialCreate(1, TimeUnit.DAYS);
                    }
                };
            case "NewLock":
                return () -> cycle(new InterProcessMutex(client, path + "/keys/" + keys.incrementAndGet())).call();
            default:
                throw new IllegalArgumentException(operation);
        }
    }

    /** A client's queue with a lock path. A call puts an item, and waits until one is completed. */
    private static final class ReliableQueue
            implements Callable<Void>, QueueConsumer<byte[]>, QueueSerializer<byte[]> {
        private final Semaphore completed = new Semaphore(0);
        private final ThreadLocal<Boolean> hasConsumed = ThreadLocal.withInitial(() -> false);
        private final DistributedQueue<byte[]> queue;

        ReliableQueue(CuratorFramework client) throws Exception {
            queue = QueueBuilder.builder(client, this, this, path + "/reliable")
                    .lockPath(path + "/reliable-locks")
                    .putInBackground(false)
                    .executor(attempt -> threads.execute(() -> process(attempt)))
                    .buildQueue();
            queue.start();
        }

        /** Curator deletes an item after its consumer has returned, which is part of the operation. */
        private void process(Runnable attempt) {
            hasConsumed.set(false);
            attempt.run();
            if (hasConsumed.get()) {
                completed.release();
            }
        }

        @Override
        public Void call() throws Exception {
            queue.put(new byte[VALUE_BYTES]);
            completed.acquire();
            return null;
        }

        @Override
        public void consumeMessage(byte[] item) {
            hasConsumed.set(true);
        }

        @Override
        public void stateChanged(CuratorFramework client, ConnectionState state) {}

        @Override
        public byte[] serialize(byte[] item) {
            return item;
        }

        @Override
        public byte[] deserialize(byte[] bytes) {
            return bytes;
        }
    }

    private static Callable<?> cycle(InterProcessMutex mutex) {
        return () -> {
            mutex.acquire();
            mutex.release();
            return null;
        };
    }

    private static Callable<?> cycle(InterProcessSemaphoreV2 semaphore) {
        return () -> {
            semaphore.acquire().close();
            return null;
        };
    }

    private static List<Long> acquires(long time) throws Exception {
        InterProcessMutex mutex = new InterProcessMutex(clients.get(0), path + "/lock");
        List<Long> took = new ArrayList<>();
        for (long start = System.nanoTime(); System.nanoTime() - start < time; ) {
            long began = System.nanoTime();
            mutex.acquire();
            took.add(System.nanoTime() - began);
            mutex.release();
        }
        return took;
    }

    private static List<Long> failovers(int samples) throws Exception {
        List<Long> took = new ArrayList<>();
        while (took.size() < samples) {
            try (CuratorFramework leader = connect(0); CuratorFramework standby = connect(1)) {
                campaign(leader).get();
                CompletableFuture<Long> succession = campaign(standby);
                Thread.sleep(SETTLE_MILLIS);
                long began = System.nanoTime();
                // Closing the framework instead would add the shutdown of its threads.
                leader.getZookeeperClient().getZooKeeper().close();
                took.add(succession.get() - began);
            }
        }
        return took;
    }

    /** Returns the time at which the client becomes the leader. */
    private static CompletableFuture<Long> campaign(CuratorFramework client) throws Exception {
        CompletableFuture<Long> elected = new CompletableFuture<>();
        LeaderLatch latch = new LeaderLatch(client, path + "/election");
        latch.addListener(new LeaderLatchListener() {
            @Override
            public void isLeader() {
                elected.complete(System.nanoTime());
            }

            @Override
            public void notLeader() {}
        });
        latch.start();
        return elected;
    }

    private static List<Long> changes(int watchers, int samples) throws Exception {
        String config = path + "/config";
        CuratorFramework writer = clients.get(0);
        byte[] value = new byte[VALUE_BYTES];
        writer.create().orSetData().creatingParentsIfNeeded().forPath(config, value);
        AtomicReference<CountDownLatch> pending = new AtomicReference<>(new CountDownLatch(watchers));
        List<CuratorCache> caches = new ArrayList<>();
        for (CuratorFramework client : clients.subList(0, watchers)) {
            // A follower that lags would otherwise report an earlier value first.
            CountDownLatch synced = new CountDownLatch(1);
            client.sync().inBackground((source, event) -> synced.countDown()).forPath("/");
            synced.await();
            CuratorCache cache = CuratorCache.build(client, config, CuratorCache.Options.SINGLE_NODE_CACHE);
            cache.listenable().addListener((type, before, after) -> pending.get().countDown());
            cache.start();
            caches.add(cache);
        }
        pending.get().await();
        List<Long> took = new ArrayList<>();
        while (took.size() < samples) {
            Thread.sleep(SETTLE_MILLIS);
            Arrays.fill(value, (byte) (took.size() + 1));
            pending.set(new CountDownLatch(watchers));
            long began = System.nanoTime();
            writer.setData().forPath(config, value);
            pending.get().await();
            took.add(System.nanoTime() - began);
        }
        caches.forEach(CuratorCache::close);
        return took;
    }
}
