import java.io.InputStream;
import java.io.OutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.StringJoiner;
import javax.net.ssl.X509TrustManager;
import org.apache.zookeeper.common.X509Exception.TrustManagerException;
import org.apache.zookeeper.server.auth.X509AuthenticationProvider;

/**
 * Prints one line per trust store, with the clients that Apache ZooKeeper accepts, or "unusable".
 *
 * <p>The arguments are two comma-separated lists: the stores and the clients. The working directory has a chain {@code NAME.crt} and a
 * key {@code NAME.der} for each name. A missing store is created from its file name: {@code key-a+b.jks} has a key entry for {@code a}
 * and a certificate entry for {@code b}.
 */
public class StoreOracle {
    static final String PASSWORD = "secret";

    public static void main(String[] arguments) throws Exception {
        // On a busy machine, a debug build needs longer for the default of 10,000 than a handshake may take.
        for (String use : new String[] {"keyPbe", "certPbe", "mac"}) {
            System.setProperty("keystore.pkcs12." + use + "IterationCount", "100");
        }
        System.setProperty("zookeeper.ssl.trustStore.password", PASSWORD);
        for (String store : arguments[0].split(",")) {
            if (!Files.exists(Path.of(store))) {
                create(store);
            }
            System.setProperty("zookeeper.ssl.trustStore.location", store);
            X509TrustManager manager;
            try {
                manager = new X509AuthenticationProvider().getTrustManager();
            } catch (TrustManagerException failure) {
                System.out.println(store + ": unusable");
                continue;
            }
            StringJoiner accepted = new StringJoiner(" ");
            for (String client : arguments[1].split(",")) {
                try {
                    manager.checkClientTrusted(chain(client), "ECDHE_ECDSA");
                    accepted.add(client);
                } catch (CertificateException rejection) {
                    System.err.println(store + " rejects " + client + ": " + rejection);
                }
            }
            System.out.println(store + ": " + accepted);
        }
    }

    static void create(String file) throws Exception {
        KeyStore store = KeyStore.getInstance(file.endsWith(".jks") ? "JKS" : "PKCS12");
        store.load(null, null);
        for (String entry : file.substring(0, file.indexOf('.')).split("\\+")) {
            if (entry.startsWith("key-")) {
                String name = entry.substring("key-".length());
                PKCS8EncodedKeySpec key = new PKCS8EncodedKeySpec(Files.readAllBytes(Path.of(name + ".der")));
                store.setKeyEntry(entry, KeyFactory.getInstance("EC").generatePrivate(key), PASSWORD.toCharArray(), chain(name));
            } else {
                store.setCertificateEntry(entry, chain(entry)[0]);
            }
        }
        try (OutputStream out = Files.newOutputStream(Path.of(file))) {
            store.store(out, PASSWORD.toCharArray());
        }
    }

    static X509Certificate[] chain(String name) throws Exception {
        try (InputStream in = Files.newInputStream(Path.of(name + ".crt"))) {
            return CertificateFactory.getInstance("X.509").generateCertificates(in).toArray(X509Certificate[]::new);
        }
    }
}
