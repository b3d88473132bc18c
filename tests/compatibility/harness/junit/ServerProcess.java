package compatibility;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InterruptedIOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.IntSupplier;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** A server in its own process: Quorate, or Apache ZooKeeper as the control. */
public final class ServerProcess {
    public static final boolean QUORATE = System.getProperty("compatibility.server").equals("quorate");
    static final Path WORK = Path.of(System.getProperty("compatibility.work"));

    private static final int TIMEOUT_SECONDS = 60;
    private static final int PROBE_TIMEOUT_MS = 5000;
    private static final int RUST_PANIC_STATUS = 101;
    private static final Set<ServerProcess> RUNNING = ConcurrentHashMap.newKeySet();
    private static final Queue<String> VIOLATIONS = new ConcurrentLinkedQueue<>();
    private static final AtomicInteger STARTED = new AtomicInteger();
    private static final AtomicInteger FILES = new AtomicInteger();
    private static volatile boolean anyVerified;

    private final Path log = WORK.resolve("server-" + STARTED.incrementAndGet() + ".log");
    private final IntSupplier clientPort;
    private final Process process;
    private volatile boolean verified;

    /** A condition to wait for. */
    private interface Probe {
        boolean holds() throws IOException;
    }

    /**
     * Starts a server.
     *
     * @param clientPort the current plaintext port, or -1 if there is none
     * @param properties the system properties of Apache's server
     * @param arguments a configuration file, or a port and a data directory
     */
    public ServerProcess(IntSupplier clientPort, Map<String, String> properties, String... arguments)
            throws IOException {
        this.clientPort = clientPort;
        ProcessBuilder builder = QUORATE ? quorate(properties, arguments) : apache(properties, arguments);
        Path config = Path.of(arguments[0]);
        String settings = Files.isRegularFile(config) ? Files.readString(config) : String.join(" ", arguments);
        Files.write(log, List.of(Launcher.currentTest(), properties.toString(), settings));
        builder.redirectErrorStream(true).redirectOutput(ProcessBuilder.Redirect.appendTo(log.toFile()));
        process = builder.start();
        RUNNING.add(this);
    }

    private static ProcessBuilder quorate(Map<String, String> properties, String[] arguments) {
        List<String> command = new ArrayList<>();
        command.addAll(List.of(System.getProperty("compatibility.program"), "start-foreground"));
        command.addAll(List.of(arguments));
        List<String> flags = new ArrayList<>();
        properties.forEach((key, value) -> {
            // SERVER_JVMFLAGS is split at spaces.
            if (value.contains(" ")) {
                command.addAll(List.of("--set", key + "=" + value));
            } else {
                flags.add("-D" + key + "=" + value);
            }
        });
        ProcessBuilder builder = new ProcessBuilder(command);
        builder.environment().put("SERVER_JVMFLAGS", String.join(" ", flags));
        builder.environment().put("KRB5RCACHEDIR", WORK.toString());
        return builder;
    }

    private static ProcessBuilder apache(Map<String, String> properties, String[] arguments) {
        List<String> command = new ArrayList<>();
        command.addAll(List.of("java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"));
        command.add("-XX:-UsePerfData");
        command.add("-Djdk.net.hosts.file=" + System.getProperty("jdk.net.hosts.file"));
        properties.forEach((key, value) -> command.add("-D" + key + "=" + value));
        String main = arguments.length == 1 ? "quorum.QuorumPeerMain" : "ZooKeeperServerMain";
        command.addAll(List.of("-cp", System.getProperty("compatibility.apache")));
        command.add("org.apache.zookeeper.server." + main);
        command.addAll(List.of(arguments));
        return new ProcessBuilder(command);
    }

    /** Writes a file into a new directory, and returns its path. */
    public static String writeFile(String name, String text) throws IOException {
        Path directory = Files.createDirectories(WORK.resolve("conf-" + FILES.incrementAndGet()));
        return Files.writeString(directory.resolve(name), text).toString();
    }

    /** Returns the servers that have not been stopped. */
    public static Set<ServerProcess> running() {
        return Set.copyOf(RUNNING);
    }

    static int started() {
        return STARTED.get();
    }

    static boolean anyVerified() {
        return anyVerified;
    }

    /** Fails the current test, even if it catches every exception. */
    public static void addViolation(String what) {
        VIOLATIONS.add(what);
    }

    static List<String> takeViolations() {
        return Stream.generate(VIOLATIONS::poll).takeWhile(what -> what != null).toList();
    }

    /** Returns false once the server has been stopped or killed. */
    public boolean isRunning() {
        return RUNNING.contains(this);
    }

    /** Waits for a port without connecting to it, because some tests count connections. */
    public void awaitListening(int port) throws IOException {
        Pattern listening = Pattern.compile(String.format(":%04X [0:]+ 0A ", port));
        await("listen on port " + port, () -> {
            for (String table : List.of("/proc/net/tcp6", "/proc/net/tcp")) {
                if (Files.exists(Path.of(table)) && listening.matcher(Files.readString(Path.of(table))).find()) {
                    return true;
                }
            }
            return false;
        });
    }

    /** Waits until the data is loaded. Unlike Apache's server, Quorate binds its ports before that. */
    public void awaitRecovery() throws IOException {
        if (QUORATE) {
            await("load its data", () -> new String(Files.readAllBytes(log), UTF_8).contains(": serving clients"));
        }
    }

    /** Waits until the response to a four-letter word matches a regular expression. */
    public void awaitResponse(String word, String regex) throws IOException {
        Pattern expected = Pattern.compile(regex);
        await("respond with " + regex, () -> expected.matcher(ask(word)).find());
    }

    private void await(String what, Probe probe) throws IOException {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(TIMEOUT_SECONDS);
        while (!probe.holds()) {
            if (!process.isAlive()) {
                throw exitError();
            }
            if (System.nanoTime() - deadline > 0) {
                throw new IOException("the server does not " + what + "; see " + log);
            }
            try {
                Thread.sleep(QUORATE ? 10 : 50);
            } catch (InterruptedException e) {
                Thread.currentThread().interrupt();
                throw new InterruptedIOException();
            }
        }
    }

    /** Waits for the exit status, even if the thread is interrupted. */
    public int awaitExit() {
        return process.onExit().join().exitValue();
    }

    /** Returns what a server in the test's JVM would have thrown instead of exiting. */
    public IOException exitError() throws IOException {
        String error = Files.readAllLines(log).stream().filter(line -> line.contains("ERROR")).findFirst().orElse("");
        return new IOException("the server exited with " + process.exitValue() + ": " + error);
    }

    /** Returns the response to a four-letter word, or "" if there is none. */
    public String ask(String word) {
        int port = clientPort.getAsInt();
        if (port <= 0) {
            return "";
        }
        try (Socket socket = new Socket()) {
            socket.connect(new InetSocketAddress(InetAddress.getLoopbackAddress(), port), PROBE_TIMEOUT_MS);
            socket.setSoTimeout(PROBE_TIMEOUT_MS);
            socket.getOutputStream().write(word.getBytes(UTF_8));
            String response = new String(socket.getInputStream().readAllBytes(), UTF_8);
            response.lines().filter(line -> line.startsWith("Zookeeper version")).forEach(this::verify);
            return response;
        } catch (IOException e) {
            return "";
        }
    }

    private void verify(String version) {
        if (version.contains("quorate") != QUORATE) {
            addViolation("the wrong server responds: " + version);
        }
        verified = true;
        anyVerified = true;
    }

    /** Sends SIGTERM, and waits for the exit. */
    public void stop() {
        end(process::destroy);
    }

    /** Sends SIGKILL, and waits for the exit. */
    public void kill() {
        end(process::destroyForcibly);
    }

    private void end(Runnable signal) {
        if (!RUNNING.remove(this)) {
            return;
        }
        if (!verified && process.isAlive()) {
            ask("srvr");
        }
        signal.run();
        // Unlike waitFor(), join() works on the threads that tests leave interrupted.
        if (process.onExit().completeOnTimeout(null, TIMEOUT_SECONDS, TimeUnit.SECONDS).join() == null) {
            addViolation("the server ignores SIGTERM; see " + log);
            process.destroyForcibly();
        }
        if (awaitExit() == RUST_PANIC_STATUS) {
            addViolation("the server has panicked; see " + log);
        }
    }
}
