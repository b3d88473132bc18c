import java.io.InputStream;
import java.io.OutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import javax.net.ssl.X509TrustManager;
import org.apache.zookeeper.server.auth.X509AuthenticationProvider;

/**
 * Gives certificate chains to the trust manager of Apache ZooKeeper.
 *
 * <p>The arguments are PEM files: the trust store, and then the chains. It prints "ok" or the reason for the rejection for each
 * chain as a server's, then for each as a client's, and then for each as a client's with {@code ssl.crl=true}.
 */
public class TrustOracle {
    interface Check {
        void run(X509Certificate[] chain, String keyExchange) throws CertificateException;
    }

    public static void main(String[] files) throws Exception {
        // ZooKeeper keeps only one certificate per subject of a PEM file.
        KeyStore store = KeyStore.getInstance("JKS");
        store.load(null, null);
        for (X509Certificate certificate : read(files[0])) {
            store.setCertificateEntry("entry" + store.size(), certificate);
        }
        try (OutputStream out = Files.newOutputStream(Path.of(files[0] + ".jks"))) {
            store.store(out, "secret".toCharArray());
        }
        System.setProperty("zookeeper.ssl.trustStore.location", files[0] + ".jks");
        System.setProperty("zookeeper.ssl.trustStore.password", "secret");
        X509TrustManager manager = new X509AuthenticationProvider().getTrustManager();
        judge(files, manager::checkServerTrusted);
        judge(files, manager::checkClientTrusted);
        System.setProperty("zookeeper.ssl.crl", "true");
        judge(files, new X509AuthenticationProvider().getTrustManager()::checkClientTrusted);
    }

    static void judge(String[] files, Check check) throws Exception {
        for (int i = 1; i < files.length; i++) {
            try {
                check.run(read(files[i]), "ECDHE_ECDSA");
                System.out.println("ok");
            } catch (CertificateException rejection) {
                System.out.println(rejection.toString().replace('\n', ' '));
            }
        }
    }

    static X509Certificate[] read(String file) throws Exception {
        try (InputStream in = Files.newInputStream(Path.of(file))) {
            return CertificateFactory.getInstance("X.509").generateCertificates(in).toArray(X509Certificate[]::new);
        }
    }
}
