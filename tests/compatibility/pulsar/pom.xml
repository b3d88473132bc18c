<!-- The version of Pulsar, and its jars. Nothing is built with this file. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>quorate</groupId>
  <artifactId>pulsar</artifactId>
  <version>1</version>
  <packaging>pom</packaging>

  <properties>
    <program.version>4.2.4</program.version>
  </properties>

  <!-- Selects the versions of the libraries in Pulsar's distribution. -->
  <dependencyManagement>
    <dependencies>
      <dependency>
        <groupId>org.apache.pulsar</groupId>
        <artifactId>pulsar</artifactId>
        <version>${program.version}</version>
        <type>pom</type>
        <scope>import</scope>
      </dependency>
    </dependencies>
  </dependencyManagement>

  <dependencies>
    <dependency>
      <groupId>org.apache.pulsar</groupId>
      <artifactId>pulsar-broker</artifactId>
      <version>${program.version}</version>
      <exclusions>
        <!-- The harness configures reload4j. -->
        <exclusion>
          <groupId>org.apache.logging.log4j</groupId>
          <artifactId>log4j-slf4j2-impl</artifactId>
        </exclusion>
        <!-- These two would query the metadata service of a cloud provider. -->
        <exclusion>
          <groupId>*</groupId>
          <artifactId>opentelemetry-gcp-resources</artifactId>
        </exclusion>
        <exclusion>
          <groupId>*</groupId>
          <artifactId>detector-resources-support</artifactId>
        </exclusion>
      </exclusions>
    </dependency>
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-reload4j</artifactId>
      <version>2.0.17</version>
    </dependency>
  </dependencies>
</project>
